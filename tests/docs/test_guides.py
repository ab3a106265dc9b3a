"""The code in the guides for applications is that of the examples."""

import grpc
import pytest

from tests.docs.walk_through import ROOT, blocks
from tests.parity.servers import call, register, two_nodes
from tests.parity.servicers import Generators

GUIDE = "docs/grpc-services.md"
NOT_EXCERPTS = ("asyncio.run", "PagedTheatre", "Carts", "RequireToken")


@pytest.mark.parametrize(
    ("guide", "files"), [("docs/replicated-class.md", ["jobs.py", "back_office.py"]), (GUIDE, ["grpc_kv_store.py"])]
)
def test_excerpts_are_in_the_examples_as_they_are_shown(guide: str, files: list[str]) -> None:
    example = "".join((ROOT / "examples" / each).read_text() for each in files)
    excerpts = [block for block in blocks(guide, "python") if not any(word in block for word in NOT_EXCERPTS)]
    assert excerpts
    assert not [excerpt for excerpt in excerpts if excerpt not in example]


async def test_the_interceptor_of_the_guide_checks_a_token(tmp_path):
    (code,) = [block for block in blocks(GUIDE, "python") if "RequireToken" in block]

    def add(node):
        service = {"node": node, "service": Generators(node.raft), "add_to_server": register}
        exec(code, {"grpc": grpc, "is_valid": lambda token: token == "good", **service})

    async with two_nodes(tmp_path, add) as cluster:
        assert (await call(cluster.leader, metadata=[("authorization", "good")]))["raised"] is None
        assert (await call(cluster.leader))["raised"] is grpc.StatusCode.UNAUTHENTICATED
