"""The benchmark behind ``scripts/bench``; docs/benchmarks.md explains its workloads and results."""
