"""A node announces the shapes of its commands, even if their annotations have values that MessagePack cannot hold."""

from dataclasses import dataclass
from enum import Enum, Flag
from typing import Literal

import pytest
from pydantic import BaseModel

from pyraft_lite import Replicated, command
from pyraft_lite.objects.codec.calls.forms import MismatchError, decode_shape
from pyraft_lite.objects.methods import methods_of

LARGE, SURROGATE = 2**70, "\udc80"

Permission = Flag("Permission", [f"P{bit}" for bit in range(80)])
FewerPermissions = Flag("Permission", [f"P{bit}" for bit in range(70)])


class Tenant(Enum):
    FIRST = LARGE


class Defaults(BaseModel):
    quota: int = -LARGE
    separator: str = SURROGATE


class Account(BaseModel):
    tenant: Tenant


def echo_class(annotation):
    @dataclass
    class Echo(Replicated):
        @command
        def echo(self, value: annotation) -> annotation:
            return value

    return Echo


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Defaults, Defaults()),
        (Account, Account(tenant=Tenant.FIRST)),
        (Literal[LARGE, b"\x00"], LARGE),
        (Literal[LARGE, b"\x00"], b"\x00"),
        (Literal[SURROGATE], SURROGATE),
        (Permission, Permission.P0 | Permission.P79),
    ],
    ids=["defaults", "enum in a model", "literal integer", "literal bytes", "literal text", "flag"],
)
def test_the_announced_shape_accepts_a_call(annotation, value):
    kind = echo_class(annotation)
    method = methods_of(kind)["echo"]
    assert decode_shape(method.shape) == method.arguments.schema.shape
    method.arguments.check_against(decode_shape(method.shape), method.encode_arguments([value], {}))
    with kind.in_memory() as client:
        assert client.echo(value) == value


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (Literal[LARGE], Literal[LARGE, LARGE + 1], LARGE + 1),
        (FewerPermissions, Permission, Permission.P0 | Permission.P79),
    ],
    ids=["literal", "flag"],
)
def test_the_shape_of_an_older_version_rejects_a_new_value(old, new, value):
    older, newer = (methods_of(echo_class(each))["echo"] for each in (old, new))
    with pytest.raises(MismatchError, match="is unknown"):
        newer.arguments.check_against(decode_shape(older.shape), newer.encode_arguments([value], {}))
