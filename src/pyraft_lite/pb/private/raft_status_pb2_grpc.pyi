from pyraft_lite.pb.raft_status_pb2_grpc import *
