# Three nodes of raft-example on one machine. See docs/operations/deployment.md.

x-node: &node
  image: raft-example
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  healthcheck:
    # Without spaces, at which Podman 4 would split the expression.
    test: [CMD, env, no_proxy=localhost, python, -c, "__import__('urllib.request').request.urlopen('http://localhost:8080/readyz')"]
    interval: 5s
    start_period: 1h # To load the data.

x-peers: &peers
  RAFT_PEERS: node1:50051,node2:50051,node3:50051
  RAFT_TLS_SECRET: ${RAFT_TLS_SECRET:?set it to the content of the file that raftadmin FILE secret writes}

services:
  node1:
    <<: *node
    environment: {<<: *peers, RAFT_ID: node1, RAFT_ADDRESS: "node1:50051"}
    volumes: ["node1:/data"]
  node2:
    <<: *node
    environment: {<<: *peers, RAFT_ID: node2, RAFT_ADDRESS: "node2:50051"}
    volumes: ["node2:/data"]
  node3:
    <<: *node
    environment: {<<: *peers, RAFT_ID: node3, RAFT_ADDRESS: "node3:50051"}
    volumes: ["node3:/data"]

volumes: {node1: {}, node2: {}, node3: {}}
