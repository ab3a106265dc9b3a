"""The example and the code of docs/services/orm.md work in a copy of the example's folder."""

import shutil
import subprocess
import sys

import pytest

from tests.docs.walk_through import ROOT, blocks

EXAMPLE = ROOT / "examples/sqlite_orm"
*EXCERPTS, BACKUP_TEST, BACKFILL = blocks("docs/services/orm.md", "python")

NEXT_RELEASE = f"""
import asyncio
from sqlalchemy import select
from devices import Device
from pyraft_lite.sqlite.testing import LocalDatabase
from server import Store, in_session
{BACKUP_TEST}
{BACKFILL}
test_the_revisions_run_on_the_backup()
store = Store()
with LocalDatabase(store) as database:
    database.transaction(in_session, lambda session: session.add_all(Device(name=str(n)) for n in range(2500)))
    asyncio.run(backfill(store))
    print(database.query("SELECT count(label) FROM devices"))
"""


@pytest.fixture
def copy(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return shutil.copytree(EXAMPLE, tmp_path / "copy")


def python(directory, *arguments):
    result = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_the_excerpts_are_in_the_example():
    example = "".join(file.read_text() for file in EXAMPLE.rglob("*.py"))
    assert not [excerpt for excerpt in EXCERPTS if excerpt not in example]


def test_a_copy_passes_its_own_tests(copy):
    assert "2 passed" in python(copy, "-m", "pytest")


def test_a_generated_revision_runs_on_a_stamped_file_and_the_backfill_completes(copy):
    python(copy, "devices.py", "printer")
    python(copy, "-m", "alembic", "stamp", "0001")
    shutil.copy(copy / "app.db", copy / "registry.backup")
    models = copy / "devices.py"
    models.write_text(models.read_text().replace("unique=True)", "unique=True)\n    label: Mapped[str | None]"))
    python(copy, "-m", "alembic", "revision", "--autogenerate")
    assert python(copy, "-c", NEXT_RELEASE) == "[(2500,)]\n"
