"""Explains why a node is slow. Nothing here decides a result, and no request or value reaches the log.

``calls.py`` logs slow calls, with the times that ``work.py`` takes in the database. ``stalls.py`` watches the event
loop, and ``frames.py`` names the application's code for both.
"""
