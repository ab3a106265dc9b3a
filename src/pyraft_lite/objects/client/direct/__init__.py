"""Lets a blocking caller do its own I/O, which saves the thread switches to the event loop and back.

A thread makes only the first attempt of a call, and only on a connection that the event loop has already opened. If
that attempt fails, the event loop takes the call over, with the same session and sequence number. This package has the
connections, and ``drivers`` decides when to use them.

A signal handler may raise an exception or make calls between any two lines. So a thread holds no mutex: each change of
shared state is a single operation on a dictionary or an attribute, and each cleanup can run twice.
"""
