"""The steps of a golden log. The recorder runs them on a release, and the test runs them on the current source."""

import json
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

import msgspec

RELEASES = (
    "7531531",
    "ecb1cbf",
    "1a09c4d",
    "053da39",
    "a88ae20",
    "3dd708b",
    "48d8362",
    "d908cee",
    "a4e02b4",
    "262f608",
    "3f58b43",
    "db52c3f",
    "6c2a5eb",
    "df5ad7c",
    "1401228",
)
"""The first replicated classes, the first with announcements, 0.11.0, 0.12.0, the first with a state thread, 0.13.0,
0.14.0, 0.15.0, 0.16.0, 0.17.0, 0.18.0, 0.19.0, 0.20.0, 0.21.0, 0.22.0."""

MAX_BYTES = 4096
"""Longer outputs are recorded as hashes."""

_encode = msgspec.msgpack.encode


class Step(NamedTuple):
    """One use of a state machine. Bytes are in hexadecimal.

    Attributes:
        name: Unique in its log.
        action: A method of :class:`Player`.
    """

    name: str
    action: str
    inputs: list
    output: str


class Player:
    """Runs steps on an ``ObjectMachine``, given the ``Entry`` and ``Round`` classes of the same release."""

    def __init__(self, machine, entry_class, round_class):
        self.machine, self._entry_class, self._round_class = machine, entry_class, round_class

    def play(self, action, inputs):
        return getattr(self, action)(*inputs)

    def apply(self, index, seconds, data):
        entry = self._entry_class(index, 1, 0, bytes.fromhex(data), appended_at=int(seconds * 10**9))
        return _to_text(_mask_trace(self.machine.apply(entry)))

    def query(self, name, arguments):
        arguments = msgspec.Raw(bytes.fromhex(arguments))
        method = self.machine.check(name, arguments, is_command=False)
        return _to_text(_mask_trace(self.machine.query(method, arguments)))

    def check(self, name, arguments, is_command):
        try:
            self.machine.check(name, msgspec.Raw(bytes.fromhex(arguments)), is_command=is_command)
        except Exception as error:
            return f"{type(error).__name__}: {error}"
        return "accepted"

    def encode(self, name, values):
        """Returns the arguments that a client sends, and their fingerprint. ``values`` are in the legacy format."""
        method = self.machine.methods[name]
        arguments = method.encode_arguments([], method.decode_arguments(bytes.fromhex(values)))
        return f"{arguments.hex()} {method.fingerprint(arguments)}"

    def snapshot(self):
        sink = BytesIO()
        self.machine.snapshot().persist(sink)
        return _to_text(sink.getvalue())

    def digests(self, share):
        """Returns the slices of one round."""
        walk, slices = self._round_class(self.machine.state), []
        while not walk.is_done:
            slices.append(_to_text(_encode(walk.advance(share))))
        return " ".join(slices)


def path_of(release):
    return Path(__file__).with_name(f"golden_{release}.json")


def read_logs(release):
    """Returns the steps of each log that a release has recorded, by the name of the log."""
    logs = json.loads(path_of(release).read_text())["logs"]
    return {name: [Step(*each) for each in steps] for name, steps in logs.items()}


def _to_text(data):
    return data.hex() if len(data) <= MAX_BYTES else f"sha256:{sha256(data).hexdigest()}"


def _mask_trace(response):
    """Replaces the traceback, which has the node's paths. Whether a response has one remains visible."""
    fields = msgspec.msgpack.decode(response, type=list[msgspec.Raw])
    if len(fields) < 7 or not msgspec.msgpack.decode(fields[6]):
        return response
    return response.replace(bytes(fields[6]), _encode("(trace)"))
