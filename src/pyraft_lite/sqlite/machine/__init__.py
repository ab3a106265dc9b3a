"""The state machine of one node: tries and applies entries, and takes snapshots. It calls no other node."""
