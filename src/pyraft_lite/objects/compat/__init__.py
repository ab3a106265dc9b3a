"""The formats and error texts of previous releases.

The rest of ``objects`` works with the newest format, and this package translates the others. An import contract in
``pyproject.toml`` names the modules that may use it.
"""
