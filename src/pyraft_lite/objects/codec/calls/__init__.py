"""Encodes arguments and results, and checks them against the annotations of their method."""
