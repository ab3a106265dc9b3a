"""Describes classes for the walkers, with one adapter for each library that declares fields. See ``records.info_of``.

No adapter imports an optional library: a program that has its classes has imported it.
"""
