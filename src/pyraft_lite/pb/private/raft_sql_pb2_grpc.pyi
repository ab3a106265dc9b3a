from pyraft_lite.pb.raft_sql_pb2_grpc import *
