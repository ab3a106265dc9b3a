"""The stored formats of all cluster versions: their entries, snapshots and responses.

The rest of ``objects`` works with the newest messages, and this package translates the others. Start at ``formats.py``,
which any module may import. A contract in ``scripts/imports.toml`` names the modules that may use the other files.
"""
