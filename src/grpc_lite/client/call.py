"""A call on the client: sends requests, receives responses and a status."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator, Iterable
from contextlib import suppress
from typing import Any, TypeAlias

import grpc

from grpc_lite import system
from grpc_lite.http2 import frames
from grpc_lite.http2.client_rules import ClientConnection
from grpc_lite.http2.headers import Headers
from grpc_lite.http2.protocol import Http2Protocol
from grpc_lite.messages import EOF, IDENTITY, MessageReader, frame, whole_message
from grpc_lite.metadata import response_metadata
from grpc_lite.status import CallError, Status, reason_in, status_in, status_of_reset

_CANCELLED: Status = (grpc.StatusCode.CANCELLED, "cancelled by the client")
_NO_STATUS: Status = (grpc.StatusCode.INTERNAL, "the stream ended without a status")

CallConnection: TypeAlias = Http2Protocol[ClientConnection]


class BaseCall(ABC):
    """The stream of a call: frames requests, and finds responses and the status in what arrives.

    Attributes:
        expiry: The timer that ends the call at its deadline.
        begun_at: When the call began, by the same clock.
        is_over: The call has ended: nothing more is sent or received.
    """

    def __init__(self, connection: CallConnection, headers: Headers) -> None:
        self.expiry: asyncio.TimerHandle | None = None
        self.begun_at = system.monotonic()
        self.is_over = False
        self._connection = connection
        self._headers = headers
        self._response_headers: Headers = ()
        self._trailers: Headers = ()
        self._reader = MessageReader()
        self._open()

    def _open(self) -> None:
        try:
            self._stream = self._connection.http2.open(self, self._headers)
        except ValueError as error:
            raise CallError(grpc.StatusCode.INVALID_ARGUMENT, str(error)) from error
        self._connection.flush_soon()

    @abstractmethod
    def message_received(self, message: bytes, size: int) -> None:
        """Handles a response. Calls :meth:`consume` with its size once the response is processed."""

    @abstractmethod
    def ended(self, code: grpc.StatusCode, details: str) -> None:
        """Handles the status. It is called once, unless :meth:`cancel` ended the call."""

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Sends a request as soon as the connection has room; never blocks."""
        self._stream.send_data(frame(message), ended=last)
        if last:  # Unary calls often begin in the same turn. One write then sends them all.
            self._connection.flush_soon()
        else:
            self._connection.flush()

    def consume(self, size: int) -> None:
        """Returns the bytes of a processed response to the flow-control window."""
        if self._stream.consume(size):
            self._connection.flush_soon()

    def cancel(self) -> None:
        """Ends the call without a status."""
        if not self.is_over:
            self._close()

    def end(self, code: grpc.StatusCode, details: str) -> None:
        """Ends the call with a status."""
        if not self.is_over:
            self._close()
            self.ended(code, details)

    def _close(self) -> None:
        self.is_over = True
        if self.expiry is not None:
            self.expiry.cancel()
        stream = self._stream
        stream.handler = None
        if not (stream.received_all and stream.sent_all):
            stream.reset(frames.CANCEL)
            self._connection.flush_soon()

    # -- StreamHandler ----------------------------------------------------------------------------------------------

    def headers_received(self, headers: Headers, ended: bool) -> None:
        status = status_in(headers)
        if status is None and ended:
            status = _NO_STATUS
        if status is not None and (ended or status[0] is not grpc.StatusCode.OK):
            self._trailers = () if self.is_over else headers
            self.end(*status)
        else:  # Some servers begin with OK, before the responses and the status.
            self._reader.encoding = dict(headers).get(b"grpc-encoding", IDENTITY)
            self._response_headers = headers
            self.response_started()

    def data_received(self, data: bytes, ended: bool) -> None:
        try:
            if self._reader.is_empty and (message := whole_message(data)) is not None:
                self.message_received(message, len(data))
            else:
                self._reader.put(data)
                while not self.is_over and (message := self._reader.next()) is not None:
                    self.message_received(message, self._reader.last_size)
        except CallError as error:
            self.end(*error.status)
        if ended:
            self.end(*_NO_STATUS)

    def response_started(self) -> None:  # noqa: B027  # Only ClientCall waits for this.
        """Called when the headers of the response have arrived."""

    def drained(self) -> None:  # noqa: B027  # Only ClientCall waits for this.
        """Called when all queued requests have been written."""

    def aborted(self, code: int | None, reason: str) -> None:
        self.end(*status_of_reset(code, reason))


class CallbackCall(BaseCall):
    """Reports responses and the status to callbacks, without a task."""

    def __init__(
        self,
        connection: CallConnection,
        headers: Headers,
        on_message: Callable[[bytes], None],
        on_end: Callable[[grpc.StatusCode, str], None],
    ) -> None:
        self._on_message = on_message
        self._on_end = on_end
        super().__init__(connection, headers)

    def message_received(self, message: bytes, size: int) -> None:
        self.consume(size)
        self._on_message(message)

    def ended(self, code: grpc.StatusCode, details: str) -> None:
        self._on_end(code, details)


class ClientCall(BaseCall):
    """A call, as the methods of a generated stub return it. Its methods are those of ``grpc.aio``.

    Await the call if the method has one response, else iterate over it or call :meth:`read`. That raises
    :class:`~grpc_lite.status.CallError` if the status is not OK.
    """

    def __init__(
        self,
        connection: CallConnection,
        headers: Headers,
        serialize: Callable[[Any], bytes],
        deserialize: Callable[[bytes], Any],
    ) -> None:
        self._serialize = serialize
        self._deserialize = deserialize
        self._messages: deque[tuple[bytes, int]] = deque()
        self._status: Status | None = None
        self._changed = asyncio.Event()
        self._sending: asyncio.Task[None] | None = None
        self._error: Exception | None = None  # Raised by the iterator of requests.
        self._only_request: tuple[Callable[[], CallConnection], bytes] | None = None
        super().__init__(connection, headers)

    def __await__(self) -> Generator[Any, None, Any]:
        return self._response().__await__()

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (response := await self.read()) is not EOF:
            yield response

    async def read(self) -> Any:
        while not self._messages:
            if self._status is not None:
                self._check_status()
                return EOF
            await self._change()
        message, size = self._messages.popleft()
        self.consume(size)
        return self._deserialize(message)

    async def write(self, request: Any) -> None:
        self.send(self._serialize(request))
        while self._stream.unsent and not self.is_over:
            await self._change()
        self._check_status()

    async def done_writing(self) -> None:
        """Tells the server that there are no more requests."""
        self._stream.send_data(b"", ended=True)
        self._connection.flush_soon()

    def send_only(self, request: bytes, reconnect: Callable[[], CallConnection]) -> None:
        """Sends the only request. If the server refuses to process it, it is sent once more, on the connection that
        ``reconnect`` returns. While it waits, it may change the connection any number of times."""
        self._only_request = reconnect, request
        self.send(request, last=True)

    def write_all(self, requests: AsyncIterable[Any] | Iterable[Any]) -> None:
        """Sends all requests of an iterator, in a task."""
        self._sending = asyncio.create_task(self._write_all(requests))

    async def initial_metadata(self) -> grpc.aio.Metadata:
        """Waits for the headers of the response. They are empty if the call finishes without any."""
        while not self._response_headers and self._status is None:
            await self._change()
        return response_metadata(self._response_headers)

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        await self._end()
        return response_metadata(self._trailers)

    async def code(self) -> grpc.StatusCode:
        return (await self._end())[0]

    async def details(self) -> str:
        return (await self._end())[1]

    def cancel(self) -> None:
        self.end(*_CANCELLED)

    # -- BaseCall ---------------------------------------------------------------------------------------------------

    def message_received(self, message: bytes, size: int) -> None:
        self._messages.append((message, size))
        self._changed.set()

    def response_started(self) -> None:
        self._changed.set()

    def drained(self) -> None:
        self._changed.set()

    def aborted(self, code: int | None, reason: str) -> None:
        if code == frames.REFUSED_STREAM and self._only_request is not None:
            reconnect, request = self._only_request
            if self._stream.was_sent:
                self._only_request = None
            with suppress(CallError):  # Else the call ends with the refusal.
                self._connection = reconnect()
                if self._connection.http2.is_open:
                    self._open()
                    self.send(request, last=True)
                    return
        super().aborted(code, reason)

    def ended(self, code: grpc.StatusCode, details: str) -> None:
        self._status = code, details
        if self._sending is not None:
            self._sending.cancel()
        self._changed.set()

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def _end(self) -> Status:
        while self._status is None:
            await self._change()
        return self._status

    def _check_status(self) -> None:
        if self._error is not None:
            raise self._error
        if self._status is not None and self._status[0] is not grpc.StatusCode.OK:
            raise CallError(*self._status, reason_in(self._trailers))

    async def _response(self) -> Any:
        """Returns the response of a method that has one. If the waiting task is cancelled, so is the call."""
        try:
            await self._end()
        finally:
            self.cancel()
        self._check_status()
        if len(self._messages) != 1:
            raise CallError(grpc.StatusCode.INTERNAL, f"the server sent {len(self._messages)} responses instead of one")
        return self._deserialize(self._messages[0][0])

    async def _write_all(self, requests: AsyncIterable[Any] | Iterable[Any]) -> None:
        try:
            if isinstance(requests, AsyncIterable):
                async for request in requests:
                    await self.write(request)
            else:
                for request in requests:
                    await self.write(request)
            await self.done_writing()
        except Exception as error:
            if not self.is_over:  # Otherwise the reader of the call gets the status.
                self._error = error
                self.cancel()
