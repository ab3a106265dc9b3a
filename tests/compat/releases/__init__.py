"""The programs of each release are imported from its complete folder; see ``tests/compat/frozen.py``."""

from tests.compat.frozen import assemble

__path__ = [str(assemble())]
