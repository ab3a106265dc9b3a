"""The value of ``--part``, with which ``scripts/nightly`` splits the tests and the mutants among its steps."""

import re
from typing import NamedTuple


class Part(NamedTuple):
    number: int
    """Counts from 1."""
    total: int


def parse_part(text: str) -> Part:
    match = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise ValueError(f"--part is {text!r}, expected K/N with K from 1 to N, such as 2/4")
    return Part(int(match[1]), int(match[2]))
