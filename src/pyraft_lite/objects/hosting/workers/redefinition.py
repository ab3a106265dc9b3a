"""Warns when one process opens a node with two classes, as a notebook does when a cell runs again."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from grpc_lite.per_process import PerProcess

logger = logging.getLogger("node")

_open_classes = PerProcess[dict[Path, list[type]]]()


@contextmanager
def warning_of_redefinition(kind: type, directory: Path) -> Iterator[None]:
    """Registers an open connection. A second class is no error, since its code may be unchanged."""
    classes = _open_classes.get_or_create(dict).setdefault(directory.resolve(), [])
    if any(each is not kind for each in classes):
        logger.warning(
            "the new definition of %s is not in effect: this process has already opened the node in %s with a previous "
            "class; close() that connection, or restart the process or the notebook's kernel",
            kind.__name__,
            directory,
        )
    classes.append(kind)
    try:
        yield
    finally:
        classes.remove(kind)
