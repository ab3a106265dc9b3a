"""The formats of all cluster versions, and the responses and error texts of previous releases.

The rest of ``objects`` works with the newest messages, and this package translates the others. Start at ``formats.py``,
which any module may import. A contract in ``scripts/imports.toml`` names the modules that may use the other files.
"""
