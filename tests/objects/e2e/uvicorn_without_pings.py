"""Runs uvicorn with a supervisor that replaces only the workers that have exited.

No timeout for its pings suits a busy machine. A short one kills slow workers. A long one stalls the supervisor, which
waits for the whole timeout if it pings a worker that is exiting.
"""

from unittest.mock import patch

import uvicorn

if __name__ == "__main__":
    with patch("uvicorn.supervisors.multiprocess.Process.ping", return_value=True):
        uvicorn.main()
