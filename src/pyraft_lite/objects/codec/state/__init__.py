"""Encodes the state by what its values are: for snapshots, for digests, and for people."""
