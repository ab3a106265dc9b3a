"""Replicated classes: the fields of a class are the state, and its methods are the service.

Each line imports only those below it:

- ``replicated``, ``start``: the public class, its decorators, and ``serve``
- ``connection``, ``embedded``, ``memory``: what ``connect``, ``node`` and ``in_memory`` open
- ``client``, ``server``: the two sides of a call
- ``inheritance``: several classes as the bases of one
- ``methods``: commands and queries, which both sides know
- ``codec``: how values are encoded
- ``base``, ``errors``, ``keywords``, ``messages``
"""
