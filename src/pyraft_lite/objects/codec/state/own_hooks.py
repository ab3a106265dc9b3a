"""Finds the application's own code among the things that a snapshot names, by where it is defined."""

from types import FunctionType, GetSetDescriptorType, MemberDescriptorType
from typing import Any

from pyraft_lite.objects.codec.adapters.attrs import INIT_HOOKS, is_made_by_attrs
from pyraft_lite.objects.codec.libraries import is_library

_CONSTRUCTION = ("__init__", "__post_init__", *INIT_HOOKS)
_NEVER_LOADING = ("__repr__", "__str__", "__init_subclass__", "__annotate__", "__annotate_func__", "__signature__")


def is_own(value: Any, root: type) -> bool:
    """Returns whether the application of the replicated class ``root`` defines a class or function."""
    module = getattr(value, "__module__", None) or type(value).__module__
    return module.partition(".")[0] != "pyraft_lite" and not is_library(module, root)


def has_own_hooks(kind: type, root: type, *, is_reduced: bool) -> bool:
    """Returns whether loading an instance, or adding it to a container, can run code of the application.

    Args:
        is_reduced: The hooks of ``pickle`` rebuild the instance. Those of a base class may call any method.
    """
    for base in kind.__mro__:
        if is_own(base, root):
            for name, member in [*vars(base).items()]:
                if name == "__doc__":  # From Python 3.15, that of a dataclass is a descriptor.
                    continue
                if (is_reduced or _runs_implicitly(name, member)) and _is_own_method(member, root):
                    return True
    return False


def _runs_implicitly(name: str, member: Any) -> bool:
    if name.startswith("__") or name == "_missing_":
        return name not in _CONSTRUCTION and name not in _NEVER_LOADING
    if isinstance(member, property):
        return member.fset is not None
    return hasattr(type(member), "__set__") and type(member).__name__ != "_tuplegetter"


def _is_own_method(member: Any, root: type) -> bool:
    if isinstance(member, classmethod | staticmethod):
        member = member.__func__
    if not isinstance(member, FunctionType):
        return hasattr(type(member), "__get__") and type(member) not in (MemberDescriptorType, GetSetDescriptorType)
    is_generated = (
        member.__code__.co_qualname.startswith("__create_fn__.")  # By ``dataclass``.
        or is_made_by_attrs(member)
        or member.__globals__.get("__name__", "").startswith("namedtuple_")
    )
    return not is_generated and is_own(member, root)
