"""An application with .proto files of its own. Its arguments name the steps to take, in order."""

import pickle
import pkgutil
import sys
from importlib import import_module

import grpc
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest
from grpc_reflection.v1alpha.reflection_pb2_grpc import ServerReflectionStub

import pyraft_lite

FILES = ["admin", "backup", "calls", "inspect", "status", "transport"]


def load(file):
    """Registers a file, as its generated module does."""
    return descriptor_pool.Default().AddSerializedFile(file.SerializeToString())


def own_names():
    file = FileDescriptorProto(name="club.proto", syntax="proto3", message_type=[{"name": "Member"}])
    file.enum_type.add(name="Log", value=[{"name": "Future", "number": 0}])
    file.service.add(name="BackupPart")
    load(file)


def own_copies():
    for name in FILES:
        ours = import_module(f"pyraft_lite.pb.private.raft_{name}_pb2").DESCRIPTOR
        file = FileDescriptorProto.FromString(ours.serialized_pb)
        file.name = f"{name}.proto"
        load(file)


def library():
    for module in pkgutil.walk_packages(pyraft_lite.__path__, "pyraft_lite."):
        if not module.name.startswith("pyraft_lite.pb.raft_") and not module.name.endswith("__main__"):
            import_module(module.name)


def public_modules():
    for name in FILES:
        import_module(f"pyraft_lite.pb.raft_{name}_pb2_grpc")
    from pyraft_lite.pb.raft_status_pb2 import Member, NodeResponse
    from pyraft_lite.pb.raft_transport_pb2 import Log

    for message in (Member(node=NodeResponse(id="a")), NodeResponse.History(index=1), Log(appended_at={"seconds": 1})):
        assert pickle.loads(pickle.dumps(message)) == message


def importing_file():
    from pyraft_lite.pb.raft_status_pb2 import DESCRIPTOR, Member

    file = FileDescriptorProto(name="report.proto", syntax="proto3", dependency=[DESCRIPTOR.name])
    report = file.message_type.add(name="Report")
    report.field.add(name="member", number=1, label="LABEL_OPTIONAL", type="TYPE_MESSAGE", type_name=".Member")
    kind = message_factory.GetMessageClass(load(file).message_types_by_name["Report"])
    assert kind(member=Member(id="a")).member == Member(id="a")


def node():
    from pyraft_lite.testing.processes import free_ports
    from tests.compat.orders import Order, Shop

    address = f"127.0.0.1:{free_ports(1)[0]}"
    with Shop.node(address, data="data", peers=address, timeout=60), Shop.connect(address, 60) as shop:
        shop.place(Order(name="a"))
        services = {each.name for each in reflect(address, list_services="").list_services_response.service}
        for name in FILES:
            ours = import_module(f"pyraft_lite.pb.private.raft_{name}_pb2").DESCRIPTOR
            (service,) = ours.services_by_name.values()
            assert service.full_name in services
            for request in ({"file_containing_symbol": service.full_name}, {"file_by_filename": ours.name}):
                files = reflect(address, **request).file_descriptor_response.file_descriptor_proto
                assert FileDescriptorProto.FromString(files[0]) == FileDescriptorProto.FromString(ours.serialized_pb)
        assert reflect(address, file_containing_symbol="Members").HasField("file_descriptor_response")
        assert reflect(address, all_extension_numbers_of_type="Members").HasField("all_extension_numbers_response")
        assert reflect(address, file_containing_extension={"containing_type": "Members"}).HasField("error_response")


def reflect(address, **request):
    with grpc.insecure_channel(address) as channel:
        (response,) = ServerReflectionStub(channel).ServerReflectionInfo(iter([ServerReflectionRequest(**request)]))
    return response


if __name__ == "__main__":
    for step in sys.argv[1:]:
        globals()[step]()
