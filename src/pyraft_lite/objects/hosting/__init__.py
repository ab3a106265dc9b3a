"""Runs a node of a replicated class: as a program of its own, or inside the workers of an application."""
