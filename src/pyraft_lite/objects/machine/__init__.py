"""The deterministic state machine: applies log entries to the instance, and writes and loads its snapshots."""
