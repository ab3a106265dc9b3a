"""Runs scripts/simulate without a new interpreter."""

from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from unittest.mock import patch

from click.testing import CliRunner, Result

from scripts import simulate


def simulate_here(*arguments: str) -> Result:
    """Runs the script in this process. Its workers are forks on every version of Python, so they see all patches."""
    with patch.object(simulate, "ProcessPoolExecutor", partial(ProcessPoolExecutor, mp_context=get_context("fork"))):
        return CliRunner().invoke(simulate.main, arguments, catch_exceptions=False)
