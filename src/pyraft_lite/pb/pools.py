"""Keeps the library's protobuf names apart from those of the application.

The wire protocol has no protobuf package, and a pool rejects a second ``Log`` or ``Member``. So each .proto file is
generated twice. The library uses the modules in ``private``, which have a pool of their own. The modules beside this
one are for applications. They use the default pool, where an application's .proto file must find its imports.
"""

from typing import Any

from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor import Descriptor, FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.internal import builder, enum_type_wrapper

PRIVATE = descriptor_pool.DescriptorPool()
PRIVATE.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)

# No generated module creates this class, or keeps it alive.
_TIMESTAMP = message_factory.GetMessageClass(PRIVATE.FindMessageTypeByName("google.protobuf.Timestamp"))


def add_public_file(serialized: bytes) -> FileDescriptor:
    """Adds a file to the default pool or, if the application has taken one of its names, to the private pool."""
    file = FileDescriptorProto.FromString(serialized)
    # Checked in advance: a failed attempt leaves a part of the file in the pool of pure-Python protobuf.
    has_conflict = any(_is_taken(name, file) for name in _top_level_names(file))
    pool = PRIVATE if has_conflict else descriptor_pool.Default()
    added: FileDescriptor = pool.AddSerializedFile(serialized)
    return added


def define_types(file: FileDescriptor, module: str, namespace: dict[str, Any]) -> None:
    """Defines the messages and enums of a file in the namespace of its generated module."""
    if file.pool is not PRIVATE:
        builder.BuildTopDescriptorsAndMessages(file, module, namespace)
        return
    # In pure-Python protobuf, the builder would register each message in the default pool too.
    for name, message in file.message_types_by_name.items():
        namespace[name] = _private_class(message, module, name)
    for name, enum in file.enum_types_by_name.items():
        namespace[name] = enum_type_wrapper.EnumTypeWrapper(enum)
        namespace.update(namespace[name].items())
    for name, described in (*file.enum_types_by_name.items(), *file.services_by_name.items()):
        namespace[f"_{name.upper()}"] = described  # The rest of the module refers to these.


def _private_class(message: Descriptor, module: str, qualified_name: str) -> Any:
    kind: Any = message_factory.GetMessageClass(message)
    kind.__module__, kind.__qualname__ = module, qualified_name
    kind.__reduce__ = _reduce
    for name, nested in message.nested_types_by_name.items():
        setattr(kind, name, _private_class(nested, module, f"{qualified_name}.{name}"))
    return kind


def _reduce(message: Any) -> tuple[Any, ...]:
    """Pickles a message by its class. protobuf would look for a nested class in the default pool."""
    return type(message), (), message.__getstate__()


def _top_level_names(file: FileDescriptorProto) -> list[str]:
    names = [message.name for message in file.message_type] + [service.name for service in file.service]
    for enum in file.enum_type:
        names += [enum.name, *(value.name for value in enum.value)]
    return [f"{file.package}.{name}" if file.package else name for name in names]


def _is_taken(name: str, file: FileDescriptorProto) -> bool:
    try:
        owner: str = descriptor_pool.Default().FindFileContainingSymbol(name).name
    except KeyError:
        return False
    return owner != file.name
