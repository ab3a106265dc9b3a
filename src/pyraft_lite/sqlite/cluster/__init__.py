"""Connects the state machine to its running node: admits and logs writes, serves reads, and works in the background."""
