from pyraft_lite.pb.raft_status_pb2 import *
