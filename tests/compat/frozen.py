"""Stores each program file of the recorded releases once, and assembles their complete folders for the tests.

A folder in ``releases`` has the data of its release, and the new files of the programs that open this data. Each line
of ``releases/copies.txt`` names an omitted file, and the stored file that it equals. Symbolic links would not work:
Python resolves the path of a script, which would then import the modules of a different release.
"""

import hashlib
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

STORED_RELEASES = Path(__file__).with_name("releases")
COPIES = STORED_RELEASES / "copies.txt"
BUILD = Path(__file__).parents[2] / "build/releases"


def stored_files() -> list[Path]:
    """Returns the files of all releases, relative to ``STORED_RELEASES``."""
    files = [path for path in STORED_RELEASES.glob("*/**/*") if path.is_file() and "__pycache__" not in path.parts]
    return sorted(file.relative_to(STORED_RELEASES) for file in files)


def stored_programs() -> dict[Path, bytes]:
    """Returns the contents of the modules, and of all files in the folders of examples."""
    programs = [file for file in stored_files() if file.suffix == ".py" or len(file.parts) > 2]
    return {file: (STORED_RELEASES / file).read_bytes() for file in programs}


def deduplicate(version: str) -> None:
    """Replaces each program file of a new release that is already stored with a line in ``copies.txt``."""
    programs = stored_programs()
    new = [file for file in programs if file.is_relative_to(version)]
    originals = {content: file for file, content in programs.items() if file not in new}
    with COPIES.open("a") as copies:
        for file in new:
            original = originals.setdefault(programs[file], file)
            if original != file:
                print(file, original, file=copies)
                (STORED_RELEASES / file).unlink()


def assemble() -> Path:
    """Returns a directory with the complete folder of each release. Processes share it, so do not write to it."""
    originals = {str(file): str(file) for file in stored_files()}
    originals.update(line.split() for line in COPIES.read_text().splitlines())
    digest = hashlib.sha256()
    for name, original in originals.items():
        digest.update(name.encode() + (STORED_RELEASES / original).read_bytes())
    directory = BUILD / digest.hexdigest()[:16]
    if directory.exists():
        return directory

    BUILD.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=BUILD) as temporary:
        draft = Path(temporary, "releases")
        for name, original in originals.items():
            (draft / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(STORED_RELEASES / original, draft / name)
        try:
            draft.rename(directory)
        except OSError:
            if not directory.exists():  # Otherwise, a parallel process has assembled the same files.
                raise
    return directory
