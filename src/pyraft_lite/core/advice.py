"""Advice for operators that the log, the status and errors share."""

SAVE_FIRST = (
    "before you empty a node's directory, stop the node and copy all of its volumes, following links, "
    'as in the runbook "Lost writes"'
)
"""Belongs to any advice that discards a node's data, which may be the only copy of a write."""

AFTER_RECOVERY = (
    "if a recovery is half finished, give the same peers.json to each survivor that it lists; "
    f"otherwise, either side may have the only copy of a write: {SAVE_FIRST}"
)

CORRECT_NAMES = 'correct the certificate or --tls_peer_names, as in the runbook "Denied certificate"'

CHECK_STALLS = 'its event loop probably stalls: see the runbook "Stalls"'

NO_INODES = "the volume has no free inodes"

NEEDS_LATER_SNAPSHOT = "this Go node has uncommitted entries, and needs a snapshot"

WITHHOLDS_SNAPSHOT = "the leader has diverged, and does not overwrite a member's data with its snapshot"


def advise_on_stall(error: str) -> str:
    """Returns the operator's next step if heartbeats arrive, but entries fail with this error (R28)."""
    if "PERMISSION_DENIED" in error:  # The heartbeats still use a connection with the previous certificate.
        return CORRECT_NAMES
    if NEEDS_LATER_SNAPSHOT in error:
        return 'see the runbook "Waiting Go node"'
    return "check the path MTU and the firewalls between these nodes"
