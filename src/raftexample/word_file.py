"""Checks a file of words before a new node imports it.

``WordTracker.restore`` takes the first three lines as they are, like the original. It can neither repair nor reject a
list: Go's words may contain any bytes, even newlines, and all replicas must read such a snapshot alike.
"""

import os
import re
import tarfile
from contextlib import suppress
from itertools import islice

import click

from pyraft_lite import NodeOptions
from raftexample.application import rank

_STRAY_CHARACTERS = {
    "\0": "it is UTF-16, or has a NUL character",
    "[\udc80-\udcff]": "it is not valid UTF-8",  # The error handler surrogateescape turns invalid bytes into these.
    "\ufeff": "it has a byte order mark (BOM)",
    "\r": "it has a carriage return (CR), as in Windows line ends",
}


def check_import(options: NodeOptions) -> None:
    """Raises click.ClickException if importing the file of ``--restore`` would lose or change a word."""
    path = options.restore
    if path is None or options.restore_format != "state" or not os.path.isfile(path):
        return
    if os.path.exists(options.directory / "commit") or any(options.directory.glob("snapshots/*[0-9]/state.bin")):
        return  # A node with data imports nothing.
    with suppress(OSError), path.open("rb") as file:  # The node reports a file that it cannot read.
        words = [line.removesuffix(b"\n").decode(errors="surrogateescape") for line in islice(file, 3)]
        if causes := [cause for pattern, cause in _STRAY_CHARACTERS.items() if re.search(pattern, "".join(words))]:
            problem = f"{causes[0]}; save it as UTF-8 without a BOM, and with LF line ends"
        elif words != sorted(words, key=rank) or any(line != b"\n" for line in file):
            problem = (
                "want at most three words, one per line, the longest first, and equally long ones in byte order; to "
                "load any other list, start without --restore, and call AddWord for each word"
            )
        else:
            return
        if not tarfile.is_tarfile(path):  # The node has better advice for a backup.
            other = "to rejoin a cluster, omit --restore and --restore_format"
            raise click.ClickException(f"cannot import {path}: {problem}; {other}")
