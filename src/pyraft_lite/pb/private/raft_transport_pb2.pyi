from pyraft_lite.pb.raft_transport_pb2 import *
