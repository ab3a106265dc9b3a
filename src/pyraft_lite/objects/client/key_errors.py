"""Words the errors of calls with an idempotency key.

Such a call may be the retry of one that has run (G17). A caller that reads only "did not run" or "was not sent" would
report a failure, or send the call again with a new key.
"""

from pyraft_lite.objects.client.contexts import Key
from pyraft_lite.objects.errors import UpgradeNeededError

_ADVICE = "a previous call with this idempotency key may have run, so retry only with the same key"


def add_key_advice(error: Exception, key: Key | None) -> None:
    """Extends the message of an error that says that a call was rejected or not sent, if the call has a key."""
    if key is not None and type(error) in (UpgradeNeededError, TimeoutError, ValueError, RuntimeError):
        error.args = (f"{error}; {_ADVICE}",)
