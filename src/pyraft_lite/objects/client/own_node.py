"""What a client needs from the embedded node of its program. A client imports no server, so this is a protocol."""

from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import Any, Protocol

from pyraft_lite.objects.client.interface import Client, LocalState
from pyraft_lite.objects.client.resources import Resources
from pyraft_lite.objects.methods import Method
from pyraft_lite.objects.routes import Routes


class OwnNode(LocalState, Protocol):
    """The part of ``EmbeddedNode`` that its client uses."""

    id: str
    address: str
    listen: str

    # -- on any thread ------------------------------------------------------------------------------------------------

    @property
    def has_hosted(self) -> bool: ...
    def adapt(self, resources: Resources, routes: Routes) -> None: ...
    def explain(self, cause: str) -> str: ...

    # -- on the event loop of the node --------------------------------------------------------------------------------

    async def start(self, stack: AsyncExitStack) -> None: ...
    def stand_by(self, client: Client, stack: AsyncExitStack) -> None: ...
    async def wait_to_resolve(self, error: ValueError) -> None: ...
    def check_running(self) -> None: ...
    def attempt(self, name: str, request: bytes, timeout: float) -> Coroutine[Any, Any, bytes] | None: ...
    async def query(self, method: Method, arguments: bytes) -> bytes | None: ...
    async def after_command(self, index: int, timeout: float) -> None: ...
