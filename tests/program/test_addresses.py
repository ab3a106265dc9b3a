"""The addresses that operators give to nodes."""

import pytest

from pyraft_lite.program.addresses import check_address, warn_if_unreachable


@pytest.mark.parametrize("address", ["localhost:50051", "10.0.0.1:1", "[::1]:65535", "node-1.raft.example.:50051"])
def test_an_address_that_others_can_connect_to_is_valid(address: str) -> None:
    check_address(address)


@pytest.mark.parametrize(
    ("address", "advice"),
    [
        *(
            (bad, "want host:port, such as")
            for bad in ("", "localhost", "localhost:", "localhost:0", "localhost:99999")
        ),
        *((bad, "want host:port, such as") for bad in ("https://localhost:50051", "::1:50051", "two words:50051")),
        *((bad, "has no valid host name") for bad in ("a..b:50051", ".a:1", f"{'a' * 64}.example:1")),
        *((bad, f"use --listen {bad}") for bad in ("0.0.0.0:50051", "[::]:50051", ":50051")),
    ],
)
def test_another_address_is_refused_with_what_would_be_right(address: str, advice: str) -> None:
    with pytest.raises(ValueError, match="want host:port") as refused:
        check_address(address)
    assert repr(address) in str(refused.value)
    assert advice in str(refused.value)


@pytest.mark.parametrize(
    ("address", "warning"),
    [
        ("localhost:1", ""),
        ("127.0.0.1:1", ""),
        ("[::1]:1", ""),
        ("0.0.0.0:1", ""),
        ("127.1:1", "listening on 127.1:1, which is 127.0.0.1 here: other machines cannot connect"),
    ],
)
async def test_a_node_warns_of_what_its_address_means(
    address: str, warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    await warn_if_unreachable(address)
    assert [record.getMessage().startswith(warning) for record in caplog.records] == [True] * bool(warning)
