"""Values keep the bytes, fingerprints and digests that logs and snapshots of cluster version 4 have for them."""

import json
from pathlib import Path

import pytest

from tests.compat.values import MAKERS, checksums

RECORDED = json.loads(Path(__file__).with_name("values_053da39.json").read_text())


@pytest.mark.parametrize("name", MAKERS)
def test_a_value_has_the_recorded_encodings(name):
    assert checksums(name) == RECORDED[name]
