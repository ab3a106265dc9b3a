"""Modules and names that have moved or were replaced.

To move a module, add its previous name to :data:`MODULES`. To move or rename a name in a module, add it to
:data:`NAMES` and to the module's call of ``_compat.deprecated_names``.
"""

from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from pyraft_lite.deprecated import warn


class Deprecation(NamedTuple):
    """A deprecated module or name.

    Attributes:
        since: The release that deprecated it.
        provider: The module or name that stands in for it.
        replacement: What new code should use, if that is not the provider. The provider is then a module of this
            package, which defines each deprecated name under that name.
    """

    since: str
    provider: str
    replacement: str = ""


_GENERATORS = "pyraft_lite.deprecated.generators"
_RPC = "pyraft_lite.deprecated.rpc"
_SIM = "pyraft_lite.deprecated.sim"
_STORAGE = "pyraft_lite.deprecated.storage"
_COROUTINES = "coroutine methods that await Raft.apply and Raft.read_index"

PACKAGES = {"pyraft_lite.rpc", "pyraft_lite.rpc.pb", "pyraft_lite.services", "raftexample.cmd"}
"""Empty packages that only contain modules of :data:`MODULES`."""

MODULES = {
    "pyraft_lite.addresses": Deprecation("0.8.0", "pyraft_lite.program.addresses"),
    "pyraft_lite.admin.comparison": Deprecation("0.15.0", "pyraft_lite.status.comparison"),
    "pyraft_lite.admin.phrases": Deprecation("0.15.0", "pyraft_lite.status.phrases"),
    "pyraft_lite.flags": Deprecation("0.8.0", "pyraft_lite.program.flags"),
    "pyraft_lite.http": Deprecation("0.8.0", "pyraft_lite.node.http"),
    "pyraft_lite.logs": Deprecation("0.8.0", "pyraft_lite.program.logs"),
    "pyraft_lite.metrics": Deprecation("0.8.0", "pyraft_lite.node.metrics"),
    "pyraft_lite.node.program": Deprecation("0.13.0", "pyraft_lite.node.command_line"),
    "pyraft_lite.node.services.links": Deprecation("0.15.0", "pyraft_lite.status.links"),
    "pyraft_lite.node.services.replicated_service": Deprecation("0.12.0", _GENERATORS, _COROUTINES),
    "pyraft_lite.node.services.verdict": Deprecation("0.15.0", "pyraft_lite.status.verdict"),
    "pyraft_lite.objects.execution.watchdog": Deprecation("0.17.0", "pyraft_lite.runtime.watchdog"),
    "pyraft_lite.output": Deprecation("0.8.0", "pyraft_lite.program.output"),
    "pyraft_lite.process": Deprecation("0.8.0", "pyraft_lite.program.process"),
    "pyraft_lite.rpc.address": Deprecation("0.2.0", _RPC, "grpc_lite.addresses"),
    "pyraft_lite.rpc.admin_service": Deprecation("0.2.0", _RPC, "pyraft_lite.node.services.admin"),
    "pyraft_lite.rpc.client": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.rpc.direct": Deprecation("0.2.0", _RPC, "a coroutine"),
    "pyraft_lite.rpc.engine": Deprecation("0.2.0", _RPC, "grpc_lite.server.interface"),
    "pyraft_lite.rpc.health": Deprecation("0.2.0", "pyraft_lite.node.services.health"),
    "pyraft_lite.rpc.leader_client": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.rpc.leader_stream": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderStream"),
    "pyraft_lite.rpc.limited": Deprecation("0.2.0", _RPC, "grpc_lite.server.admission.ServiceLimits"),
    "pyraft_lite.rpc.listening": Deprecation("0.2.0", "grpc_lite.addresses"),
    "pyraft_lite.rpc.pb.example_pb2": Deprecation("0.2.0", "raftexample.pb.example_pb2"),
    "pyraft_lite.rpc.pb.example_pb2_grpc": Deprecation("0.2.0", "raftexample.pb.example_pb2_grpc"),
    "pyraft_lite.rpc.pb.raft_admin_pb2": Deprecation("0.2.0", "pyraft_lite.pb.raft_admin_pb2"),
    "pyraft_lite.rpc.pb.raft_admin_pb2_grpc": Deprecation("0.2.0", "pyraft_lite.pb.raft_admin_pb2_grpc"),
    "pyraft_lite.rpc.pb.raft_transport_pb2": Deprecation("0.2.0", "pyraft_lite.pb.raft_transport_pb2"),
    "pyraft_lite.rpc.pb.raft_transport_pb2_grpc": Deprecation("0.2.0", "pyraft_lite.pb.raft_transport_pb2_grpc"),
    "pyraft_lite.rpc.reflection": Deprecation("0.2.0", "pyraft_lite.node.services.reflection"),
    "pyraft_lite.rpc.status": Deprecation("0.2.0", "pyraft_lite.transport.error_codes"),
    "pyraft_lite.rpc.targets": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.rpc.transport": Deprecation("0.2.0", "pyraft_lite.transport.grpc_transport"),
    "pyraft_lite.runtime.limit": Deprecation("0.2.0", _RPC, "grpc_lite.server.admission.ServiceLimits"),
    "pyraft_lite.security": Deprecation("0.8.0", "pyraft_lite.program.security"),
    "pyraft_lite.services.admin": Deprecation("0.8.0", "pyraft_lite.node.services.admin"),
    "pyraft_lite.services.health": Deprecation("0.8.0", "pyraft_lite.node.services.health"),
    "pyraft_lite.services.interceptor": Deprecation("0.8.0", "pyraft_lite.node.services.interceptor"),
    "pyraft_lite.services.reflection": Deprecation("0.8.0", "pyraft_lite.node.services.reflection"),
    "pyraft_lite.services.replicated": Deprecation("0.8.0", _GENERATORS, _COROUTINES),
    "pyraft_lite.services.status": Deprecation("0.8.0", "pyraft_lite.node.services.cluster_status"),
    "pyraft_lite.signals": Deprecation("0.8.0", "pyraft_lite.program.signals"),
    "pyraft_lite.sim.shrink": Deprecation("0.2.0", _SIM, "pyraft_lite.sim.explain"),
    "pyraft_lite.transport.status": Deprecation("0.2.0", "pyraft_lite.transport.error_codes"),
    "raftexample.cmd.hammer": Deprecation("0.2.0", "raftexample.hammer"),
    "raftexample.cmd.raft_example": Deprecation("0.2.0", "raftexample.raft_example"),
    "raftexample.cmd.raftadmin": Deprecation("0.2.0", "pyraft_lite.admin.raftadmin"),
    "raftexample.flags": Deprecation("0.8.0", "pyraft_lite.program.flags"),
    "raftexample.raftadmin": Deprecation("0.8.0", "pyraft_lite.admin.raftadmin"),
    "raftexample.status": Deprecation("0.8.0", "pyraft_lite.admin.status_table"),
    "raftexample.textformat": Deprecation("0.8.0", "pyraft_lite.admin.textformat"),
}

NAMES = {
    "pyraft_lite.admin.status_json.to_json": Deprecation("0.15.0", "pyraft_lite.status.json.to_json"),
    "pyraft_lite.clients.leader_channel.call_leader": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.clients.leader_channel.channel_options": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.clients.leader_stream.stream_to_leader": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderStream"),
    "pyraft_lite.clients.targets.grpc_target": Deprecation("0.2.0", _RPC, "pyraft_lite.LeaderChannel"),
    "pyraft_lite.core.Core": Deprecation("0.2.0", "pyraft_lite.core.RawNode"),
    "pyraft_lite.program.node_program": Deprecation("0.8.0", "pyraft_lite.node_program"),
    "pyraft_lite.runtime.Leader": Deprecation("0.2.0", "pyraft_lite.core.messages.Peer"),
    "pyraft_lite.runtime.Observation": Deprecation("0.2.0", "pyraft_lite.core.effects.RoleChanged"),
    "pyraft_lite.runtime.RaftOperations": Deprecation("0.2.0", "pyraft_lite.Raft"),
    "pyraft_lite.sim.Fault": Deprecation("0.2.0", "pyraft_lite.sim.faults.Fault"),
    "pyraft_lite.sim.Kind": Deprecation("0.2.0", "pyraft_lite.sim.faults.Kind"),
    "pyraft_lite.sim.draw_profile": Deprecation("0.2.0", _SIM, "pyraft_lite.sim.PROFILES"),
    "pyraft_lite.storage.LmdbStore": Deprecation("0.2.0", _STORAGE, "pyraft_lite.storage.JournaledStore"),
    "pyraft_lite.storage.MemorySnapshotStore": Deprecation("0.2.0", _STORAGE, "pyraft_lite.storage.FileSnapshotStore"),
    "pyraft_lite.storage.MemoryStore": Deprecation("0.2.0", _STORAGE, "pyraft_lite.storage.JournaledStore"),
}


def find_name(name: str) -> Any:
    """Returns the value of a name in :data:`NAMES`, and warns."""
    since, provider, replacement = NAMES[name]
    warn(name, since, replacement or provider, depth=2)
    module, _, attribute = provider.rpartition(".")
    if replacement:
        module, attribute = provider, name.rpartition(".")[2]
    return getattr(import_module(module), attribute)


def find_module(name: str) -> ModuleSpec | None:
    """Returns the spec of a deprecated module or package, or None if there never was one of this name."""
    if name not in MODULES and name not in PACKAGES:
        return None
    return ModuleSpec(name, _Loader(), is_package=name in PACKAGES)


class _Loader(Loader):
    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in MODULES:
            since, provider, replacement = MODULES[module.__name__]
            warn(module.__name__, since, replacement or provider, depth=1)
            names = vars(import_module(provider))
            vars(module).update({name: value for name, value in names.items() if not name.startswith("__")})

    def get_code(self, name: str) -> CodeType:
        """Returns the code that ``python -m`` runs."""
        source = f"import runpy\nrunpy.run_module({MODULES[name].provider!r}, None, '__main__', True)"
        return compile(source, name, "exec")
