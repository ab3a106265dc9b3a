"""Texts for operators that appear in more than one place: the log, the status and error messages.

They are defined once, so that an operator gets the same next step wherever a problem shows up. Errors travel between
nodes as plain text, so the status also recognizes some causes by searching for these strings. Rewording such a string
hides that cause while the cluster runs two releases.
"""

SAVE_FIRST = (
    "before you empty a node's directory, stop the node and copy all of its volumes, following links, "
    'as in the runbook "Lost writes"'
)
"""Must accompany any advice that discards a node's data, because that data may be the only copy of a write."""

AFTER_RECOVERY = (
    "if a recovery is half finished, give the same peers.json to each survivor that it lists; "
    f"otherwise, either side may have the only copy of a write: {SAVE_FIRST}"
)
"""For two clusters that reject each other, but were one cluster before a recovery or a restore (R25, R26)."""

CORRECT_NAMES = 'correct the certificate or --tls_peer_names, as in the runbook "Denied certificate"'

CHECK_STALLS = 'its event loop probably stalls: see the runbook "Stalls"'

NO_INODES = "the volume has no free inodes"
"""Part of a storage error. The status searches for it, because freeing bytes would not help."""

NEEDS_LATER_SNAPSHOT = "this Go node has uncommitted entries, and needs a snapshot"
"""Part of a replication error (R15). :func:`advise_on_stall` and the status search for it."""

WITHHOLDS_SNAPSHOT = "the leader has diverged, and does not overwrite a member's data with its snapshot"
"""The error of a snapshot transfer that the leader does not start. The status searches for it."""


def advise_on_stall(error: str) -> str:
    """Returns the operator's next step if heartbeats arrive, but entries fail with this error (R28)."""
    # Heartbeats still get through on a connection that was opened with the previous certificate, while the newer
    # connection for entries is denied.
    if "PERMISSION_DENIED" in error:
        return CORRECT_NAMES
    if NEEDS_LATER_SNAPSHOT in error:
        return 'see the runbook "Waiting Go node"'
    return "check the path MTU and the firewalls between these nodes"
