"""The code in the guides for applications is that of the examples."""

import pytest

from tests.docs.walk_through import ROOT, blocks

GUIDE = "docs/grpc-services.md"
NOT_EXCERPTS = ("asyncio.run", "PagedTheatre", "Carts")


@pytest.mark.parametrize(
    ("guide", "files"), [("docs/replicated-class.md", ["jobs.py", "back_office.py"]), (GUIDE, ["grpc_kv_store.py"])]
)
def test_excerpts_are_in_the_examples_as_they_are_shown(guide: str, files: list[str]) -> None:
    example = "".join((ROOT / "examples" / each).read_text() for each in files)
    excerpts = [block for block in blocks(guide, "python") if not any(word in block for word in NOT_EXCERPTS)]
    assert excerpts
    assert not [excerpt for excerpt in excerpts if excerpt not in example]
