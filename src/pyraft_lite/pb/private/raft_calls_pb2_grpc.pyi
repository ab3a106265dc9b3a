from pyraft_lite.pb.raft_calls_pb2_grpc import *
