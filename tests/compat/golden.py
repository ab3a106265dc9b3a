"""The steps of a golden log. The recorder runs them at each release, and the test replays them."""

import json
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

import msgspec

from pyraft_lite.core.entry import Entry
from pyraft_lite.objects.codec.state.digests import Round
from pyraft_lite.objects.compat.formats import ClusterVersion
from pyraft_lite.objects.machine.machine import ObjectMachine
from tests.compat.ledger import Ledger
from tests.support.recorded_releases import RECORDED_RELEASES

COMMITS = ("7531531", "ecb1cbf", "a88ae20", *(release.commit for release in RECORDED_RELEASES))
"""The commits that have recorded golden bytes. The first three are between releases: the first with replicated classes,
the first with announcements, and the first with a state thread."""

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
    """Runs steps on a new ``ObjectMachine``."""

    def __init__(self):
        self.machine = ObjectMachine(Ledger, ClusterVersion.FIRST)

    def play(self, action, inputs):
        return getattr(self, action)(*inputs)

    def apply(self, index, seconds, data):
        entry = Entry(index, 1, 0, bytes.fromhex(data), appended_at=int(seconds * 10**9))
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
        walk, slices = Round(self.machine.state), []
        while not walk.is_done:
            slices.append(_to_text(_encode(walk.advance(share))))
        return " ".join(slices)


def path_of(commit):
    return Path(__file__).with_name(f"golden_{commit}.json")


def read_logs(commit):
    """Returns the steps of each log that a commit has recorded, by the name of the log."""
    logs = json.loads(path_of(commit).read_text())["logs"]
    return {name: [Step(*each) for each in steps] for name, steps in logs.items()}


def _to_text(data):
    return data.hex() if len(data) <= MAX_BYTES else f"sha256:{sha256(data).hexdigest()}"


def _mask_trace(response):
    """Replaces the traceback, which has the node's paths. Whether a response has one remains visible."""
    fields = msgspec.msgpack.decode(response, type=list[msgspec.Raw])
    if len(fields) < 7 or not msgspec.msgpack.decode(fields[6]):
        return response
    return response.replace(bytes(fields[6]), _encode("(trace)"))
