"""The benchmark behind ``scripts/bench``; docs/reference/performance.md explains its workloads and results."""
