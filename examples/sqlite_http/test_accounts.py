"""Tests of the routes without a node."""

import asyncio

import pytest
from fastapi import HTTPException

from accounts import MAX_FAILURES
from pyraft_lite.sqlite.testing import LocalDatabase
from server import Credentials, log_in, sign_up, store

ADA = Credentials(name="ada", password="secret")


def test_a_retry_gets_the_first_result():
    with LocalDatabase(store):
        assert asyncio.run(sign_up(ADA, "key")) == asyncio.run(sign_up(ADA, "key"))
        with pytest.raises(HTTPException, match="409"):
            asyncio.run(sign_up(ADA, "different key"))


def test_failed_logins_lock_the_account():
    with LocalDatabase(store):
        assert asyncio.run(sign_up(ADA, "key")) == asyncio.run(log_in(ADA))
        for attempt in [Credentials(name="ada", password="typo")] * MAX_FAILURES + [ADA]:
            with pytest.raises(HTTPException, match="401"):
                asyncio.run(log_in(attempt))
