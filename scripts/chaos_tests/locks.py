"""Clients that compete for a lock, and check their fencing tokens."""

import asyncio
from functools import partial
from random import Random

from pyraft_lite.locks import LockLostError
from pyraft_lite.objects.client.calls import ObjectClient
from pyraft_lite.objects.connection import Connection
from pyraft_lite.sim import Violation
from scripts.chaos_tests.bank import Bank
from scripts.chaos_tests.machines import RECOVERY

LOCK = "vault"

LEASE = 1.5
"""Seconds until a lock expires: less than many faults last."""

CRASH_EVERY = 25
"""One in so many clients crashes, so even a short run needs the timer that expires locks."""


class UnrecordedClient(ObjectClient):
    """Keeps its calls out of ``check_linearizability``, which cannot check commands that use ``self.log``."""

    respond = ObjectClient.respond


class Contenders:
    """Clients of one lock. Their checks do not depend on clocks, since a node whose clock jumps expires leases early.

    Attributes:
        tokens: The tokens that clients have received.
        highest: The highest of them. A fenced resource would reject the others.
        lost: How often a holder lost the lock.
    """

    def __init__(self) -> None:
        self.tokens = set[int]()
        self.highest = self.lost = self._turns = 0

    @staticmethod
    def connect(target: str) -> Connection[Bank]:
        return Connection(Bank, partial(UnrecordedClient, Bank, target, 2 * RECOVERY, None))

    async def take_turn(self, bank: Bank, random: Random) -> None:
        """Holds the lock once, or acts as a client that crashes, whose lock only the timer can free."""
        self._turns += 1
        if self._turns % CRASH_EVERY == 0:
            await bank.enter(LOCK, random.getrandbits(63), LEASE)
            return
        highest_before = self.highest
        try:
            async with bank.hold(LOCK, LEASE, timeout=3 * RECOVERY) as token:
                if token <= highest_before or token in self.tokens:
                    raise Violation("Fencing", f"token {token} was issued twice, or after token {highest_before}")
                self.tokens.add(token)
                self.highest = max(self.highest, token)
                await asyncio.sleep(LEASE if random.random() < 0.03 else 0.05)  # A long block needs renewals.
                highest_after = self.highest
        except LockLostError:
            self.lost += 1
        else:
            if highest_after != token:
                raise Violation("Fencing", f"token {highest_after} superseded {token}, whose holder was not told")
