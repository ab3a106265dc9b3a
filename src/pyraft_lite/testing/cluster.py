"""Runs the nodes of a replicated object as processes."""

import pickle
import sys
from pathlib import Path
from string import ascii_lowercase
from typing import Any, Self

from pyraft_lite.objects.keywords import Work, check_keywords
from pyraft_lite.objects.replicated import Replicated
from pyraft_lite.pb import raft_admin_pb2 as pb
from pyraft_lite.testing.processes import LocalNode, ProcessCluster, begin_cluster


class LocalCluster(ProcessCluster):
    """A cluster of real nodes on this machine, which runs within its context.

    ``kill``, ``pause``, ``resume``, ``stop`` and ``start`` control a node. ``leader()`` returns the name of the leader.

    Args:
        kind: The class. The nodes import it, so define it at the top level of a module.
        directory: For data and logs.
        size: The number of nodes. Their names are a, b, c, ….
        on_leader: As for :func:`~pyraft_lite.serve`: a function at the top level of a module, or a ``partial`` of one.
            Its output is in the logs of the nodes.

    Attributes:
        kind: The class of nodes that start from now on. Change it to install a new version node by node.
        on_leader: The same for their work.
    """

    def __init__(
        self, kind: type[Replicated], directory: Path, size: int = 3, *, on_leader: Work[Any] | None = None
    ) -> None:
        check_keywords(on_leader, None)
        super().__init__(directory, ascii_lowercase[:size])
        self.kind = kind
        self.on_leader = on_leader

    def __enter__(self) -> Self:
        first, *others = self.nodes
        try:
            if not (self.directory / first / "data.mdb").exists():
                begin_cluster(self.directory / first, self.nodes[first].address, self.nodes[first].address)
            self.launch(first)
            for name in others:
                self.launch(name, "--join", self.nodes[first].address)
            for name in self.nodes:
                self.wait_until_serving(name)
            self.wait_for(lambda: self._voters(first) == len(self.nodes), "all nodes have joined")
        except BaseException:
            self.__exit__()
            raise
        return self

    def command(self, node: LocalNode) -> list[str]:
        try:
            work = pickle.dumps(self.on_leader)
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            raise TypeError(f"the nodes cannot import on_leader: define it at the top of a module ({error})") from None
        keyword = f", on_leader=pickle.loads({work!r})" if self.on_leader else ""  # A test may run an older release.
        program = (
            f"import sys; sys.path = {sys.path}; from {self.kind.__module__} import {self.kind.__name__} as kind\n"
            f"import pickle, pyraft_lite; pyraft_lite.serve(kind{keyword})"
        )
        return [sys.executable, "-c", program, node.address, "--data", str(self.directory / node.name)]

    def _voters(self, name: str) -> int:
        request, response = pb.GetConfigurationRequest(), pb.GetConfigurationResponse
        return len(self.ask(name, "/RaftAdmin/GetConfiguration", request, response).servers)
