"""The gRPC status for each error of Raft."""

import grpc
import pytest
from grpc import StatusCode

from pyraft_lite.core import errors
from pyraft_lite.transport.error_codes import abort_with, status_code, transport_error

# Error, status if retriable, status if not: the original's table, and below it what only this port has.
TABLE = [
    (errors.NotLeaderError(), StatusCode.UNAVAILABLE, StatusCode.UNKNOWN),
    (errors.LeadershipLostError(), StatusCode.UNAVAILABLE, StatusCode.UNKNOWN),
    (errors.ShutdownError(), StatusCode.UNAVAILABLE, StatusCode.UNKNOWN),
    (errors.TransferInProgressError(), StatusCode.UNAVAILABLE, StatusCode.UNKNOWN),
    (errors.NothingToSnapshotError(), StatusCode.FAILED_PRECONDITION, StatusCode.FAILED_PRECONDITION),
    (errors.CantBootstrapError(), StatusCode.FAILED_PRECONDITION, StatusCode.FAILED_PRECONDITION),
    (errors.RaftError("any other"), StatusCode.UNKNOWN, StatusCode.UNKNOWN),
    (errors.StorageError("any other"), StatusCode.UNKNOWN, StatusCode.UNKNOWN),
    (errors.ConfigurationError("rejected"), StatusCode.FAILED_PRECONDITION, StatusCode.FAILED_PRECONDITION),
    (errors.CatchUpError("rejected"), StatusCode.FAILED_PRECONDITION, StatusCode.FAILED_PRECONDITION),
    (errors.TransferError("rejected"), StatusCode.FAILED_PRECONDITION, StatusCode.FAILED_PRECONDITION),
    (errors.CommandTooLargeError("too large"), StatusCode.INVALID_ARGUMENT, StatusCode.INVALID_ARGUMENT),
    (errors.OverloadedError("overloaded"), StatusCode.RESOURCE_EXHAUSTED, StatusCode.RESOURCE_EXHAUSTED),
    (errors.DiskFullError("n1"), StatusCode.RESOURCE_EXHAUSTED, StatusCode.RESOURCE_EXHAUSTED),
]


@pytest.mark.parametrize(("error", "retriable", "final"), TABLE, ids=lambda value: type(value).__name__)
def test_every_error_has_its_status(error: errors.RaftError, retriable: StatusCode, final: StatusCode) -> None:
    assert status_code(error, retriable=True) is retriable
    assert status_code(error, retriable=False) is final


async def test_abort_carries_status_and_message() -> None:
    class Context:
        async def abort(self, code: grpc.StatusCode, details: str = "") -> None:
            raise KeyError(code, details)

    with pytest.raises(KeyError) as aborted:
        await abort_with(Context(), errors.NotLeaderError(), retriable=True)  # type: ignore[arg-type]
    assert aborted.value.args == (StatusCode.UNAVAILABLE, "node is not the leader")


@pytest.mark.parametrize("code", [StatusCode.UNAVAILABLE, StatusCode.UNIMPLEMENTED, StatusCode.UNKNOWN])
def test_only_an_unknown_method_is_unsupported(code: StatusCode) -> None:
    failure = transport_error("RequestVote to bob:1", code, "details")
    assert failure.unsupported is (code is StatusCode.UNIMPLEMENTED)
    assert str(failure) == f"RequestVote to bob:1: {code.name}: details"
