from dataclasses import dataclass

from pyraft_lite.locks import Locks
from tests.objects.combined.flags import Flags
from tests.objects.combined.jobs import Item, Jobs, NotFoundError

__all__ = ["App", "Item", "NotFoundError"]


@dataclass
class App(Jobs, Flags, Locks):
    pass


Control = App
