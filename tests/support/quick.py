"""The plugin behind ``scripts/test --quick``: runs the fast folders, and skips each test that starts a process."""

import asyncio
import sys
from collections.abc import Generator
from multiprocessing.process import BaseProcess
from typing import NoReturn

import pytest

PATHS = (
    "tests/compat/test_golden.py",
    "tests/compat/test_values.py",
    "tests/core",
    "tests/docs",
    "tests/grpc_lite/http2",
    "tests/objects/codec",
    "tests/objects/machine/test_machine.py",
    "tests/tooling/test_layout.py",
    "tests/transport",
)
"""The default selection. Together, these tests must take less than a minute on two cores."""

PROCESS_EVENTS = frozenset({"os.fork", "os.forkpty", "os.posix_spawn", "os.system", "subprocess.Popen"})
REASON = "starts a process, which --quick does not allow"


class ProcessGuard:
    """Skips a test when it or one of its fixtures tries to start a process."""

    def __init__(self) -> None:
        self._is_active = False
        self._has_blocked = False
        sys.addaudithook(self._audit)

    def _audit(self, event: str, _: object) -> None:
        if event in PROCESS_EVENTS and self._is_active:
            self._block()

    def _block(self, *_: object, **__: object) -> NoReturn:
        self._has_blocked = True
        pytest.skip(REASON)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self) -> Generator[None, object, object]:
        self._is_active, self._has_blocked = True, False
        try:
            with pytest.MonkeyPatch.context() as patch:
                # uvloop and multiprocessing can start a process without an audit event.
                patch.setattr(asyncio, "create_subprocess_exec", self._block)
                patch.setattr(asyncio, "create_subprocess_shell", self._block)
                patch.setattr(BaseProcess, "start", self._block)
                return (yield)
        finally:
            self._is_active = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Reports a skip even if a thread or a task group has turned the guard's exception into a failure."""
        report = yield
        if report.failed and self._has_blocked:
            report.outcome, report.longrepr = "skipped", (str(item.path), item.location[1], REASON)
        return report


def configure(config: pytest.Config) -> None:
    """Installs the guard, and selects ``PATHS`` unless the command line names tests."""
    config.pluginmanager.register(ProcessGuard())
    if config.args_source is not pytest.Config.ArgsSource.ARGS:
        config.args = [str(config.rootpath / path) for path in PATHS]
