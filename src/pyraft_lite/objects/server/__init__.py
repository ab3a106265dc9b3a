"""The node's side of a replicated class: its state machine, its service and its program."""
