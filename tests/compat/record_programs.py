"""Records the programs of a release for ``record.py``: its examples, and the programs that its manual prints."""

import subprocess
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compat.recorded import PREVIOUS_PROGRAMS
from tests.docs.walk_through import BLOCK, ROOT, SAVED
from tests.support.archives import unpack
from tests.support.recorded_releases import PREVIOUS_RELEASE

SAVING_PAGES = "README.md", "docs/classes/tutorial.md"
"""The pages that tell their readers to save whole files."""

TESTING_PAGES = {
    "docs/classes/testing.md": "test_theatre.py",
    "docs/services/commands.md": "test_commands.py",
    "docs/services/sqlite.md": "test_transactions.py",
}
"""The pages whose Python blocks form a module with tests, and the name of that module."""


def record_programs() -> None:
    """Replaces the archive, since only the programs of the previous release must keep working."""
    with TemporaryDirectory() as directory:
        release, printed = Path(directory), Path(directory, "printed")
        paths = "examples", *SAVING_PAGES, *TESTING_PAGES
        command = ["git", "archive", "--output", release / "files.tar", PREVIOUS_RELEASE.commit, *paths]
        subprocess.run(command, cwd=ROOT, check=True)
        unpack(release / "files.tar", release)

        printed.mkdir()
        for page in SAVING_PAGES:
            for name, text in SAVED.findall((release / page).read_text()):
                (printed / name).write_text(text)
        for page, name in TESTING_PAGES.items():
            blocks = [text for kind, text in BLOCK.findall((release / page).read_text()) if kind == "python"]
            blocks = [text for text in blocks if "TestClient" not in text]  # The group "test" lacks its HTTP library.
            (printed / name).write_text("\n\n".join(blocks))
        with tarfile.open(PREVIOUS_PROGRAMS, "w:xz") as archive:
            for folder in ("examples", "printed"):
                archive.add(release / folder, folder)
