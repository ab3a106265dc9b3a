from pyraft_lite.pb.raft_admin_pb2_grpc import *
