"""Mixed clusters with TLS."""

from pathlib import Path

import pytest

from tests.interop.mixed_cluster import MixedCluster
from tests.interop.writer import Writer
from tests.support import engines
from tests.support.certificates import Authority


@pytest.mark.skipif(engines.chosen == "grpcio", reason="It does not support TLS.")
@pytest.mark.parametrize("names", [("go1", "py1", "go2"), ("py1", "go1", "py2")], ids="-".join)
def test_go_nodes_behind_tls_replicate_with_ours(
    tmp_path: Path, names: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable, value in Authority(tmp_path).variables("node", "127.0.0.1").items():
        monkeypatch.setenv(variable, value)
    ours = {name: ("--tls_peer_names", "node") for name in names if name.startswith("py")}
    with MixedCluster(tmp_path, names, of=ours) as cluster:
        cluster.form()
        with Writer(cluster) as writer:
            writer.wait_for(200)
        writer.check(cluster.wait_for_words())
