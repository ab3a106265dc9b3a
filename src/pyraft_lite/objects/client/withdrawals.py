"""Commands that a client sends when it closes, to withdraw its waits for locks."""

from grpc_lite.per_process import PerProcess
from pyraft_lite.objects.methods import Method


class Withdrawals:
    """The command that withdraws each wait of a client. Any thread may use it, and a fork sees only its own waits.

    Either the waiter or the closing client removes a command, never both. So no block starts with a withdrawn lock.
    """

    def __init__(self) -> None:
        self._commands = PerProcess[dict[int, tuple[Method, bytes]]]()

    def add(self, waiter: int, method: Method, arguments: bytes) -> None:
        self._commands.get_or_create(dict)[waiter] = method, arguments

    def remove(self, waiter: int) -> bool:
        """Removes the command of a waiter. Returns False if the closing client has already taken it."""
        return self._commands.get_or_create(dict).pop(waiter, None) is not None

    def take_all(self) -> list[tuple[Method, bytes]]:
        """Removes and returns the commands, each with its arguments."""
        own = self._commands.get_or_create(dict)
        taken = []
        for waiter in own.copy():
            command = own.pop(waiter, None)  # Its waiter may have removed it since the copy.
            if command is not None:
                taken.append(command)
        return taken
