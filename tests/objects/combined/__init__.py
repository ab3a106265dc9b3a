"""An application in several modules, which use the same names for different classes."""
