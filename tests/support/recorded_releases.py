"""The releases that ``tests/compat`` has recorded. To add one, append it here, and run ``tests/compat/record.py``."""

from typing import NamedTuple


class Release(NamedTuple):
    version: str
    commit: str

    @property
    def folder(self) -> str:
        """The name of the folder in ``tests/compat/releases`` that has the release's stored data."""
        return "v" + self.version.replace(".", "_")


RECORDED_RELEASES = (
    Release("0.11.0", "1a09c4d"),
    Release("0.12.0", "053da39"),
    Release("0.13.0", "3dd708b"),
    Release("0.14.0", "48d8362"),
    Release("0.15.0", "d908cee"),
    Release("0.16.0", "a4e02b4"),
    Release("0.17.0", "262f608"),
    Release("0.18.0", "3f58b43"),
    Release("0.19.0", "db52c3f"),
    Release("0.20.0", "6c2a5eb"),
    Release("0.21.0", "df5ad7c"),
    Release("0.22.0", "1401228"),
    Release("0.23.0", "ceec9d7"),
    Release("0.24.0", "e499538"),
    Release("0.25.0", "60d837f"),
)

PREVIOUS_RELEASE = RECORDED_RELEASES[-1]
"""Its programs must keep working, and rolling upgrades start from it."""
