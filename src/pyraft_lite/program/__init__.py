"""What all programs share: flags, logs, TLS, signals and the settings of the interpreter."""

from pyraft_lite._compat import deprecated_names

__getattr__ = deprecated_names(__name__, "node_program")
