"""The error of an embedded node whose class cannot load its data."""

from dataclasses import make_dataclass
from traceback import format_exception

import pytest

from pyraft_lite import Replicated
from pyraft_lite.core.errors import IncompatibleError
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports


def test_an_undeclared_rename_names_renamed_fields_after_a_short_traceback(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    kinds = (make_dataclass("Notes", [(name, int, 0)], bases=(Replicated,)) for name in ("counts", "totals"))
    old, new = (kind.node(address, data=tmp_path, peers=[address]) for kind in kinds)
    with old:
        old.wait_ready(WAIT_TIMEOUT)
    with pytest.raises(IncompatibleError, match=r"renamed_fields = {'counts': ") as raised, new:
        pass
    assert "".join(format_exception(raised.value)).count("\n") < 30
