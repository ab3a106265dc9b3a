"""The program behind ``scripts/chaos``: real nodes and clients under faults."""
