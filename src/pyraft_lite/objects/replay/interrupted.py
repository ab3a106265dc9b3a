"""Finds the commands of a history that a node has interrupted, and that may therefore never finish."""

from functools import cached_property

import msgspec

from pyraft_lite.core.entry import EntryType
from pyraft_lite.history.blocks import UNKNOWN
from pyraft_lite.history.reader import History
from pyraft_lite.objects.messages import Overrule, decode_response

_RECORDED_TEXT = b" was interrupted, since it used more CPU time than --max_command_time allows"
"""Part of the response to such a command. It has no code, so this text is part of the history's format."""

_OVERRULE = msgspec.msgpack.Decoder(Overrule)


class InterruptedCommands:
    """The interrupted commands from the entry ``first`` on."""

    def __init__(self, history: History, first: int) -> None:
        self._history = history
        self._first = first

    def include(self, index: int, recorded: bytes) -> bool:
        """Returns whether the command with this index and this recorded response was interrupted."""
        if recorded == UNKNOWN:
            return index in self._overruled
        return _RECORDED_TEXT in recorded and decode_response(recorded).error == "CommandError"

    @cached_property
    def _overruled(self) -> set[int]:
        """The interruptions that leaders have logged. Finding them takes a pass over the history."""
        indexes = set()
        for entry, _ in self._history.entries(self._first):
            if entry.type is EntryType.COMMAND:
                try:
                    indexes.add(_OVERRULE.decode(entry.data).index)
                except msgspec.DecodeError:  # A different kind of entry.
                    continue
        return indexes
