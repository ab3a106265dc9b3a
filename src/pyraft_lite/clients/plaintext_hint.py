"""Tells a client that has taken TLS from the variables how to call nodes that run without TLS."""

from typing import Any

import grpc

REMEDY = "pass tls=False for plaintext, or unset the RAFT_TLS_* variables"


class GrpcioHint:
    """Extends the details of a call that has failed while its grpcio channel had no connection to a leader.

    grpcio reports only "Deadline Exceeded" for such a call, so the hint cannot be sure of the cause.

    Attributes:
        channel: The channel, if it has taken TLS from the variables. Otherwise there is no hint.
    """

    channel: Any = None

    def details(self, code: grpc.StatusCode, details: str | None) -> str | None:
        """Returns the details of a finished call, with the hint if it applies."""
        is_suspect = code is grpc.StatusCode.DEADLINE_EXCEEDED or "WRONG_VERSION_NUMBER" in (details or "")
        if is_suspect and self._is_failing():
            return f"{details}; no leader answers with TLS: if the nodes run without it, {REMEDY}"
        return details

    def add_to(self, call: Any) -> None:
        """Adds the hint to a finished call of a blocking channel, which is also its error."""
        if self.channel is not None:
            call._state.details = self.details(call.code(), call.details())

    def _is_failing(self) -> bool:
        failing = grpc.ChannelConnectivity.TRANSIENT_FAILURE
        if self.channel is None:
            return False
        try:
            if isinstance(self.channel, grpc.aio.Channel):
                return self.channel.get_state() is failing
            # The public ``subscribe`` would need a thread for each channel.
            return bool(self.channel._channel.check_connectivity_state(False) == failing.value[0])
        except ValueError:  # The channel has been closed.
            return False
