from pyraft_lite.pb.raft_transport_pb2_grpc import *
