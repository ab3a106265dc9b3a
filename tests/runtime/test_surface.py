"""``Raft`` shows a user only its documented members, and the upper layers do not assign to it."""

import ast
import re
from pathlib import Path

from pyraft_lite import Node
from tests.node.test_disk_fsm import options  # noqa: F401
from tests.support.lmdb_fsm import LmdbFSM

ROOT = Path(__file__).parents[2]


async def test_each_public_member_is_documented(options):  # noqa: F811
    (listed,) = re.findall(r"(?s)`pyraft_lite.Raft`, only (.*?)\n- ", (ROOT / "docs/reference/api.md").read_text())
    async with Node(options, LmdbFSM()) as node:
        public = {name for name in dir(node.raft) if not name.startswith("_")}
    assert public == {*re.findall(r"`(\w+)`", listed), "internal"}


def assignments_to_raft(source):
    """Returns the assigned attributes of anything that is named like a Raft, and of its parts."""
    attributes = (each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Attribute))
    targets = [ast.unparse(each) for each in attributes if not isinstance(each.ctx, ast.Load)]
    return [each for each in targets if re.search(r"\b_?raft\.", each)]


def test_no_upper_layer_assigns_to_raft():
    assert assignments_to_raft("self.raft = a; self._raft.internal.b += 1") == ["self._raft.internal.b"]
    package = ROOT / "src/pyraft_lite"
    files = [each for each in package.rglob("*.py") if not each.is_relative_to(package / "runtime")]
    assert {str(file): found for file in files if (found := assignments_to_raft(file.read_text()))} == {}
