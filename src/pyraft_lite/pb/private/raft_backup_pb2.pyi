from pyraft_lite.pb.raft_backup_pb2 import *
