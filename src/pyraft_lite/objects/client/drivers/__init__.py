"""Carry out the steps of a ``Call``: on the client's event loop or, for the first attempt, on the caller's thread."""
