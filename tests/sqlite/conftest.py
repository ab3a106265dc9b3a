import pytest

from tests.sqlite.nodes import Cluster


@pytest.fixture
async def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    yield cluster
    for name in list(cluster.nodes):
        await cluster.stop(name)
