"""What idle watches cost the writes of ``examples/sqlite_kv``."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench.systems.clusters import BenchCluster
from bench.workloads.calls import Results, Systems
from bench.workloads.slices import Figures, alternate, call_leader, live_clusters
from bench.workloads.sqlite_kv import AUTHORIZATION, SqliteCluster
from examples.sqlite_kv.kv_pb2 import GetRequest, PutRequest
from pyraft_lite.testing.processes import LocalClusterError

METADATA = (("authorization", AUTHORIZATION),)


class Unwatched(SqliteCluster):
    title, watches = "no watches", 0


class FewWatches(Unwatched):
    title, watches = "60 watches", 60


class ManyWatches(Unwatched):
    title, watches = "1,000 watches", 1000


def watches(systems: Systems, directory: Path, seconds: float) -> Results:
    """Measures writes to keys that nobody watches."""
    with live_clusters(systems, directory) as clusters, ExitStack() as stack:
        for cluster in clusters:
            assert isinstance(cluster, Unwatched)
            stack.enter_context(_watching(cluster))
        for case, callers in {"1 caller": 1, "64 callers": 64}.items():
            yield from alternate(case, clusters, seconds, partial(_write, callers))


@contextmanager
def _watching(cluster: Unwatched) -> Iterator[None]:
    with cluster.channel(cluster.leader()) as channel:
        put = channel.unary_unary("/kv.v1.KeyValue/Put", PutRequest.SerializeToString)
        watch = channel.unary_stream("/kv.v1.KeyValue/Watch", GetRequest.SerializeToString)
        keys = [f"idle {number}" for number in range(cluster.watches)]
        for key in keys:
            put(PutRequest(key=key, value=bytes(16)), metadata=METADATA)
        streams = [watch(GetRequest(key=key), metadata=METADATA) for key in keys]
        for stream in streams:
            next(stream)
        yield
        if not all(stream.is_active() for stream in streams):
            raise LocalClusterError("a watch ended during the measurement")


def _write(callers: int, cluster: BenchCluster, seconds: float) -> Figures:
    return call_leader(cluster, cluster.write, callers, seconds, authorization=AUTHORIZATION)
