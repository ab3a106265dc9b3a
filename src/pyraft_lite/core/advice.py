"""Advice for operators that the log, the status and errors share."""

CORRECT_NAMES = 'correct the certificate or --tls_peer_names, as in the runbook "Denied certificate"'


def advise_on_stall(error: str) -> str:
    """Returns the operator's next step if heartbeats arrive, but entries fail with this error (R28)."""
    if "PERMISSION_DENIED" in error:  # The heartbeats still use a connection with the previous certificate.
        return CORRECT_NAMES
    return "check the path MTU and the firewalls between these nodes"
