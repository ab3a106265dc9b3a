"""Releases have stored these bytes, which no recorded directory contains. Never change or remove a case."""

from datetime import date
from io import BytesIO
from typing import TypedDict

from pyraft_lite.node.replicas.record import Record
from pyraft_lite.objects.machine.field_copies import UNSEEN
from pyraft_lite.objects.machine.machine import ObjectMachine
from pyraft_lite.objects.methods import Method
from tests.compat.ledger import Ledger

DIFFERENCE = (
    b'{"time":1800000000.5,"parts":["items"],"first":4,"last":9,'
    b'"text":"items differs from b after entries 4 to 9","is_outvoted":true}\n'
)

FILLED_FIELDS = bytes.fromhex(
    "dd0000000691b328636c75737465722076657273696f6e203429cb000000000000000080948082b12866696c6c6564292070"
    "61796d656e747307ad2866696c6c6564292072756e73ff92808092b374657374732e636f6d7061742e6c6564676572a64c65"
    "64676572970cc09402a862616c616e636573a87061796d656e7473a472756e739402a862616c616e636573a87061796d656e"
    "7473a472756e7381a16105910191019192c092a87061796d656e7473a472756e73"
)
"""A snapshot of a ``Ledger`` in which a node has filled two fields with their defaults. One of the copies has an id."""

MAPPINGS = bytes.fromhex(
    "81a0dd0000000296c70a0066726f7a656e64696374c0a16202a1610182a47465616da3726564a361646192d60064617465aa"
    "323032372d30312d3032"
)
"""The arguments of a command: a ``frozendict``, and a ``TypedDict`` with an extra item."""


def test_a_stored_difference_is_still_reported(tmp_path):
    (tmp_path / "difference.json").write_bytes(DIFFERENCE)
    record = Record(tmp_path)
    found = record.current
    assert (found.time, found.fields, found.first, found.last) == (1_800_000_000.5, ["items"], 4, 9)
    assert found.text == "items differs from b after entries 4 to 9"
    assert record.is_in_minority


def test_a_snapshot_restores_the_copies_of_filled_fields():
    machine = ObjectMachine(Ledger)
    machine.restore(BytesIO(FILLED_FIELDS))
    assert machine.field_copies.to_stored() == {"payments": 7, "runs": UNSEEN}
    assert machine.state == Ledger(balances={"a": 5})


def test_a_logged_command_keeps_its_frozendict_and_its_extra_items():
    class Shifts(TypedDict, extra_items=date):
        team: str

    def plan(self, counts: frozendict[str, int], shifts: Shifts) -> None: ...

    method = Method(plan, is_command=True)
    expected = {"counts": frozendict(b=2, a=1), "shifts": {"team": "red", "ada": date(2027, 1, 2)}}
    assert repr(method.decode_arguments(MAPPINGS)) == repr(expected)
    assert method.fingerprint(MAPPINGS) == 13980413159270338011  # Stored with an idempotency key.
