"""Clusters that several tests share."""

from collections.abc import Iterator

import pytest

from tests.e2e.harness import STEADY, Cluster
from tests.support.example_cluster import ExampleCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExampleCluster]:
    """Three voters, shared by tests that do not change the membership."""
    with Cluster(tmp_path_factory.mktemp("cluster"), flags=STEADY) as cluster:
        cluster.form()
        yield cluster
