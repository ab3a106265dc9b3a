import pytest

from tests.walkthroughs.distributions import Distributions, build, copy_project


@pytest.fixture(scope="session")
def distributions(tmp_path_factory: pytest.TempPathFactory) -> Distributions:
    return build(copy_project(tmp_path_factory.mktemp("project")))
