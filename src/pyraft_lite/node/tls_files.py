"""Tells whether a node could start again with the TLS files that are on its disk now."""

import asyncio

from grpc_lite import system
from grpc_lite.tls import Rejection, Tls

CHECK_INTERVAL = 1.0
"""Seconds between two checks of the files."""

RENEWAL_TIME = 10.0
"""Seconds for which the files may be unusable, since a renewal replaces them one after the other."""


async def watch_tls_files(tls: Tls) -> None:
    """Checks the files regularly. Without connections, a node would not notice when they break, or are repaired."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        tls.refresh()


def lasting_rejection(tls: Tls) -> Rejection | None:
    """Returns why the files have been unusable for longer than a renewal takes, or None.

    The reason names the files without their directories, so that it fits into the status.
    """
    rejection = tls.refresh()
    if rejection is None or system.monotonic() - rejection.since < RENEWAL_TIME:
        return None
    reason = rejection.reason
    for file in tls.files:
        reason = reason.replace(str(file), file.name)
    return rejection._replace(reason=reason)
