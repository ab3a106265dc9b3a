"""The gRPC services of a replicated class: for Python clients, JSON clients and administrators."""
