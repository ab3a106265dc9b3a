"""Tells whether a caller awaits the result of the function that it is calling, from its next instruction.

Nothing else tells in time: a finalizer notices a coroutine that was never awaited, but cannot stop the code after it.
"""

import dis
from functools import lru_cache
from types import CodeType, FrameType


def is_awaited(frame: FrameType | None) -> bool:
    """Returns whether the frame's current call has the form ``await function(...)``. Unknown bytecode gives False."""
    return frame is not None and _is_awaited(frame.f_code, frame.f_lasti)


@lru_cache(1024)
def _is_awaited(code: CodeType, offset: int) -> bool:
    instructions = list(dis.get_instructions(code))
    running = sum(each.offset <= offset for each in instructions) - 1  # The offset may be in its inline cache.
    if instructions[running].opname == "PRECALL":  # Python 3.11 can make the call here, and skip the CALL that follows.
        running += 1
    return [each.opname for each in instructions[running + 1 : running + 2]] == ["GET_AWAITABLE"]
