"""Infers reasons from the error texts of previous releases, whose nodes send no reason codes.

Clients of those releases match the same texts, so nodes must keep them: see ``tests/compat/test_reasons.py``. This
module is not in ``objects/compat``, since ``raftadmin`` needs it too.
"""

import re

import grpc

from grpc_lite.status import CallError
from pyraft_lite.clients.reasons import Reason

_NOT_ACCEPTED = (
    "node is not the leader",
    "leadership transfer in progress",
    "overloaded: ",
    "the log's disk is full on ",
)
_AWAITS_VERSION = "waiting for a new cluster version"
_LACKS_PARAMETER = re.compile(
    r"^\w+ is not available until node |has only \d+ parameters( in the version of the leader)?$"
)


def reason_of(error: CallError) -> str:
    """Returns the reason that a node has sent; without one, the reason that the text implies."""
    if error.reason:
        return error.reason
    code, details = error.status
    if code is grpc.StatusCode.FAILED_PRECONDITION:
        if _LACKS_PARAMETER.search(details):
            return Reason.LACKS_PARAMETER
        if details.startswith(_AWAITS_VERSION):
            return Reason.AWAITS_VERSION
    return Reason.NOT_ACCEPTED if details.startswith(_NOT_ACCEPTED) else Reason.OTHER
