from pyraft_lite.pb.raft_backup_pb2_grpc import *
