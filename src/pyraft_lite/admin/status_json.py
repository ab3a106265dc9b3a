"""The status of a cluster as JSON."""

import json
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.json_format import MessageToJson

from pyraft_lite.pb.raft_status_pb2 import ClusterResponse, Difference, Findings, Member, NodeResponse

_INTEGERS = {
    field.name
    for kind in (Member, NodeResponse, Findings, Difference)
    for field in kind.DESCRIPTOR.fields
    if field.cpp_type in (FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64)
}


def to_json(status: ClusterResponse, indent: int | None = 2) -> str:
    """Returns a status as JSON, with all fields; on one line if ``indent`` is None.

    The JSON of protobuf has 64-bit integers as text. Each object with such fields has them as numbers in ``numbers``.
    """
    text = MessageToJson(status, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)
    return json.dumps(json.loads(text, object_hook=_add_numbers), indent=indent)


def _add_numbers(found: dict[str, Any]) -> dict[str, Any]:
    numbers = {name: int(text) for name, text in found.items() if name in _INTEGERS and isinstance(text, str)}
    return found | {"numbers": numbers} if numbers else found
