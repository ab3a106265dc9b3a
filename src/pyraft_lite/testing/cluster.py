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
    """A context manager that runs a cluster of real node processes on the loopback interface.

    Entering the block starts the nodes and waits until all have joined. Leaving it kills them. In between, inject
    failures with :meth:`kill`, :meth:`stop`, :meth:`start`, :meth:`pause` and :meth:`resume`, and find the leader with
    :meth:`leader`.

    Args:
        kind: The replicated class. Define it at the top level of a module, so that the nodes can import it.
        directory: The directory for the nodes' data and log files.
        size: The number of nodes. They are named ``"a"``, ``"b"``, ``"c"`` and so on.
        on_leader: As for :func:`~pyraft_lite.serve`. It must be a top-level function, or a ``functools.partial`` of
            one. Its output goes to the nodes' log files.

    Attributes:
        kind: The class that nodes run from their next start. Change it and restart the nodes one by one to test a
            rolling upgrade.
        on_leader: The ``on_leader`` function that nodes run from their next start.

    Raises:
        LocalClusterError: On entering the block, if a node exits or the cluster does not form within 30 seconds.
        TypeError: ``on_leader`` is not a suitable function, or the nodes cannot import it.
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
