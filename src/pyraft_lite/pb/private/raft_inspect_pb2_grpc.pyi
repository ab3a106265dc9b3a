from pyraft_lite.pb.raft_inspect_pb2_grpc import *
