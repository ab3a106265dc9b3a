"""Starts and observes the systems under test, their network and the load generator."""
