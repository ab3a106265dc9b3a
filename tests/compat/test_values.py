"""Values have the same bytes, fingerprints and digests as in 0.12.0, whose nodes may share a cluster with these."""

import json
from pathlib import Path

import pytest

from tests.compat.values import MAKERS, checksums

RECORDED = json.loads(Path(__file__).with_name("values_053da39.json").read_text())


@pytest.mark.parametrize("name", MAKERS)
def test_a_value_is_encoded_as_in_0_12(name):
    assert checksums(name) == RECORDED[name]
