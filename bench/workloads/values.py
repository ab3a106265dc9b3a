"""CPU time per record for the arguments, results and snapshots of a replicated class, beside pickle and msgspec."""

import pickle
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from pydantic import BaseModel

from bench.programs.counter import Metrics
from bench.programs.value_store import KINDS, REPEATS, cpu_time, least_cpu_time, make_records
from bench.report.results import Measurement
from bench.workloads.classes import CounterCluster
from pyraft_lite.testing.processes import LocalNode

MAX_RECORDS, RECORDS_PER_SECOND = 10_000, 5000
"""The records in a call. There are fewer if ``--seconds`` is below its default."""

SNAPSHOT_FACTOR = 3
"""A snapshot holds more records than a call, because its fixed cost is higher."""

SINGLE_ROUNDS = 20


class ValueCluster(CounterCluster):
    """One node and one client of :mod:`bench.programs.value_store`, in two processes to tell their CPU time apart."""

    programs = (("node", "node"), ("client", "client"))

    def command(self, node: LocalNode) -> list[str]:
        return [sys.executable, "-m", "bench.programs.value_store", node.name, self.nodes["node"].address]

    def form(self) -> None:
        data, address = str(self.directory / "data"), self.nodes["node"].address
        self.start("node", "--data", data, "--peers", address, "--state_checks", "off")
        self.launch("client")

    def request(self, *request: object) -> Any:
        """Returns the client's answer to a request."""
        self.send("client", *request)
        return self.receive("client")

    def measure_snapshot(self, kind: str, count: int) -> Metrics:
        """Returns the CPU seconds for writing and for loading a snapshot."""

        def write() -> float:
            self.request("keep", kind, count)
            return cpu_time(partial(self.operate, "node", "Snapshot"), partial(self.request, "leader CPU"))

        return {
            "snapshot, write": min(write() for _ in range(REPEATS)),
            "snapshot, load": self.request("load", str(self.directory / f"{kind}.backup")),
        }


class Serializer(NamedTuple):
    """A library for comparison. ``decoder_for`` returns the function that decodes values of a type."""

    title: str
    encode: Callable[[Any], bytes]
    decoder_for: Callable[[Any], Callable[[bytes], Any]]

    def measure(self, kind: str, count: int) -> Metrics:
        """Returns the CPU seconds for encoding and for decoding the records."""
        encode = partial(self.encode, make_records(kind, count))
        decode = partial(self.decoder_for(KINDS[kind]), encode())
        return {"encode": least_cpu_time(encode), "decode": least_cpu_time(decode)}


PICKLE = Serializer("pickle", pickle.dumps, lambda _: pickle.loads)
MSGSPEC = Serializer(  # msgspec does not know models, so pydantic converts them.
    "msgspec",
    msgspec.msgpack.Encoder(enc_hook=BaseModel.model_dump).encode,
    lambda kind: msgspec.msgpack.Decoder(kind, dec_hook=lambda model, fields: model.model_validate(fields)).decode,
)


def values(system: type[ValueCluster] | Serializer, directory: Path, seconds: float) -> Iterator[Measurement]:
    """Measures each kind of record. The figures of calls include the transport and the log."""
    count = min(round(seconds * RECORDS_PER_SECOND), MAX_RECORDS)
    if isinstance(system, Serializer):
        yield from _per_record(system.measure, count)
        return
    with system(directory) as cluster:
        cluster.form()
        yield from _per_record(partial(cluster.request, "calls"), count)
        yield from _per_record(cluster.measure_snapshot, SNAPSHOT_FACTOR * count)
        yield "single argument, both sides", {"flat µs": 1e6 * cluster.request("single", SINGLE_ROUNDS)}


def _per_record(measure: Callable[[str, int], Metrics], count: int) -> Iterator[Measurement]:
    times = {kind: measure(kind, count) for kind in KINDS}
    for case in times["flat"]:
        yield case, {f"{kind} µs": 1e6 * times[kind][case] / count for kind in KINDS}
