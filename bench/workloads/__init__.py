"""The workloads. Each starts a system, measures it, and yields the metrics of its cases."""
