"""Which methods run without the state thread's event loop."""

import asyncio
import subprocess
import threading
from asyncio import run as run_now
from functools import cache

import pytest

from pyraft_lite import Replicated, command
from pyraft_lite.objects.execution.own_loops import runs_own_loop
from pyraft_lite.objects.methods import methods_of
from tests.compat import kiosk


@cache
def fetch():
    return run_now(kiosk.parse("1"))


class Gateway:
    def __getattr__(self, name):
        assert name != "range", "the search has run code of the application"
        raise AttributeError(name)

    def send(self):
        return self._post()

    def _post(self):
        return fetch()


gateway = Gateway()


class Base(Replicated):
    @command
    def own_inherited(self):
        fetch()


class Methods(Base):
    @command
    def own_inherited(self):
        super().own_inherited()

    @command
    def own_with_tasks(self):
        async def work():
            await asyncio.create_task(kiosk.parse("1"))

        asyncio.run(work())

    def own_through_a_command(self):
        self.own_with_tasks()

    def own_through_an_object(self):
        return [gateway.send() for _ in range(2)]

    def submit(self, job): ...

    def own_beside_a_method_named_like_a_pool(self):
        self.submit(fetch())

    def own_new_loop(self):
        asyncio.new_event_loop().run_until_complete(kiosk.parse("1"))

    def own_current_or_new_loop(self):
        try:
            loop = asyncio.get_event_loop()
        except RuntimeError:
            loop = asyncio.new_event_loop()
        loop.run_until_complete(kiosk.parse("1"))

    def own_through_a_module(self):
        kiosk.Importer()._parse("1")

    def shared_with_a_thread(self):
        threading.Thread(target=fetch).start()

    def shared_other_run(self):
        subprocess.run(["true"], check=True)

    def shared_recursive(self):
        self.shared_recursive()

    def shared_with_fallback(self):
        try:
            asyncio.get_running_loop().call_soon(print)
        except RuntimeError:
            fetch()


def test_the_log_explains_a_conflict_of_loops(caplog):
    class Mixed(Replicated):
        @command
        def both(self):
            asyncio.get_running_loop().run_forever()

    with Mixed.in_memory() as mixed, pytest.raises(RuntimeError, match="already running"):
        mixed.both()
    assert "both failed, since it starts an event loop inside the node's: call asyncio.run on a thread" in caplog.text


@pytest.mark.parametrize("name", [name for name in vars(Methods) if name.startswith(("own_", "shared_"))])
def test_the_code_of_a_method_shows_whether_it_runs_its_own_loop(name):
    method = methods_of(Methods).get(name)
    function = method.function if method else getattr(Methods, name)
    assert runs_own_loop(Methods, function) == name.startswith("own_")
