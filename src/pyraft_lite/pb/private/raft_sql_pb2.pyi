from pyraft_lite.pb.raft_sql_pb2 import *
