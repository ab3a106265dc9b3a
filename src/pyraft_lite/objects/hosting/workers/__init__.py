"""One embedded node for all processes of a program, such as the workers of a web server.

The worker that holds a lock is the *host*, and runs the node. The others are its clients, and one of them restarts the
node when the lock becomes free. They coordinate through the folder ``workers`` in the data directory, which holds no
data of the cluster.
"""
