"""The programs that workloads start, and their clients.

With ``--base``, they run on the ``src`` of an older commit, so they should import only released names.
"""
