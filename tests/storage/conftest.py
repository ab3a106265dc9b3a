"""The tests of the storage use a disk, even if other tests keep their files in memory."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest


@pytest.fixture
def tmp_path():
    with TemporaryDirectory() as directory:
        yield Path(directory).resolve()
