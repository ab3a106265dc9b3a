from pyraft_lite.pb.raft_inspect_pb2 import *
