"""Tells whether a caller discards the result of the function that it is calling, from its next instructions.

An abort that nobody can await must raise at once, but one that the program awaits later must not. Nothing else tells
them apart in time: a finalizer notices a discarded coroutine too, but cannot stop the code that follows.
"""

import dis
import inspect
import logging
import sys
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FrameType

_JUMPS = {"JUMP_FORWARD", "JUMP_BACKWARD_NO_INTERRUPT"}
_WITHOUT_EFFECT = {"EXTENDED_ARG", "NOP", "END_SEND"}
_LEAVING_A_BLOCK = {"POP_EXCEPT", "POP_TOP", "POP_ITER", "LOAD_CONST", "LOAD_COMMON_CONSTANT"}
"""After SWAP, these show a ``return`` within ``except``, ``for`` or ``with``."""

logger = logging.getLogger("node")


async def warn_if_unrecognized() -> None:
    """Warns if this interpreter's bytecode hides a discarded call, since an unknown instruction counts as keeping."""
    verdicts = []

    def abort() -> object:
        verdicts.append(discards_result(sys._getframe(1)))
        return None

    def check() -> object:
        return abort()

    async def check_async() -> object:
        return abort()

    with suppress(Exception):  # Unknown bytecode must not prevent a node's start.
        abort()
        check()
        await check_async()
    if verdicts != [True, True, True]:
        logger.warning(
            "on Python %s, this node cannot detect a context.abort without await, so such a check lets its call "
            "through: await every abort, or use a version of Python that this release supports",
            sys.version.split()[0],
        )


def discards_result(frame: FrameType | None) -> bool:
    """Returns whether the frame drops the result of its current call, or returns it to a caller that does."""
    is_awaited = False
    while frame is not None:
        producer, consumer = _instructions_at(frame.f_code, frame.f_lasti)
        if is_awaited and producer != "SEND":  # A task has the result.
            return False
        if consumer != "RETURN_VALUE":
            return consumer == "POP_TOP"
        is_awaited = bool(frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_GENERATOR))
        frame = frame.f_back
    return False


@lru_cache(1024)
def _instructions_at(code: CodeType, offset: int) -> tuple[str, str]:
    """Returns the names of the running instruction, and of the one that receives its result."""
    instructions = list(dis.get_instructions(code))

    def first_from(start: int) -> dis.Instruction | None:
        return next((x for x in instructions if x.offset >= start and x.opname not in _WITHOUT_EFFECT), None)

    producer = [each for each in instructions if each.offset <= offset][-1]  # The offset may be in its inline cache.
    consumer = first_from(producer.argval if producer.opname == "SEND" else offset + 1)
    if producer.opname == "PRECALL" and consumer is not None:  # Once specialized, it replaces the CALL that follows.
        consumer = first_from(consumer.offset + 1)
    while consumer is not None and consumer.opname in _JUMPS:
        consumer = first_from(consumer.argval)
    while consumer is not None and consumer.opname == "SWAP":
        consumer = first_from(consumer.offset + 1)
        if consumer is not None and consumer.opname in _LEAVING_A_BLOCK:
            return producer.opname, "RETURN_VALUE"
    return producer.opname, "" if consumer is None else consumer.opname
