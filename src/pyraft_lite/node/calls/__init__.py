"""The path of an application's call through a node."""
