"""Gives a context of grpcio the additional members that those of the server ``asyncio`` have."""

import asyncio
from typing import Any

import grpc

from grpc_lite.http2.field_rules import OF_CONNECTIONS
from grpc_lite.http2.headers import Headers
from grpc_lite.metadata import Metadata, MetadataLike, encode_metadata, metadata_pairs
from grpc_lite.server.context import SUCCESS
from grpc_lite.server.context_view import ContextView
from grpc_lite.server.interface import OnFailure


class GrpcioContext(ContextView):
    """grpcio sends the status of an abort at once, so that is the last chance to change the trailers."""

    on_failure: OnFailure | None = None
    has_ended = False

    def metadata_value(self, name: bytes) -> str | bytes | None:
        return dict(self._metadata()).get(name.decode())

    def encoded_metadata(self) -> Headers:
        # The server accepts text that is not ASCII, which a client may send only as bytes.
        pairs = [(key, value.encode() if isinstance(value, str) else value) for key, value in self._metadata()]
        return encode_metadata([each for each in pairs if each[0].encode() not in OF_CONNECTIONS])

    def connection_cache(self) -> dict[object, Any]:
        return {}  # grpcio does not reveal which calls share a connection.

    def _metadata(self) -> Metadata:
        return tuple(self._context.invocation_metadata() or ())

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: MetadataLike = ()) -> Any:
        if trailing_metadata:
            self._context.set_trailing_metadata(metadata_pairs(trailing_metadata))
        self._complete_trailers(code, details)
        await self._context.abort(code, details)

    async def abort_with_status(self, status: Any) -> Any:
        await self.abort(status.code, status.details, status.trailing_metadata)

    def end(self, error: BaseException | None) -> None:
        """Notes that the method has finished. grpcio is about to send its status, unless it has aborted."""
        code = self._context.code()
        if code in SUCCESS and error is not None:
            code = grpc.StatusCode.CANCELLED if isinstance(error, asyncio.CancelledError) else grpc.StatusCode.UNKNOWN
        if code not in SUCCESS:
            self._complete_trailers(code, self._context.details())
        self.has_ended = True

    def _complete_trailers(self, code: grpc.StatusCode, details: str) -> None:
        on_failure, self.on_failure = self.on_failure, None
        if on_failure is not None:
            trailers = metadata_pairs(self._context.trailing_metadata())
            self._context.set_trailing_metadata(on_failure(code, details, trailers))
