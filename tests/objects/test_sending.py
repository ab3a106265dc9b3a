"""Commands that a client sends together."""

import asyncio

import grpc
import pytest

from pyraft_lite.clients.leader_channel import NotSentError
from pyraft_lite.objects.client.sending import CommandSender


async def test_a_command_that_was_not_sent_in_time_says_so() -> None:
    def method(name: str):
        async def call(request: bytes, *, timeout: float, attempts: int, metadata) -> bytes:
            await asyncio.sleep(timeout)
            raise NotSentError(grpc.StatusCode.DEADLINE_EXCEEDED, "no node leads")

        return call

    with pytest.raises(NotSentError):
        await CommandSender(method).send(b"", timeout=0.01)
