"""Turns measurements into tables, the chart and the reference results."""
