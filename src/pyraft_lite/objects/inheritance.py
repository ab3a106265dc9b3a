"""Several replicated classes on one cluster, as the bases of one class."""


def check_bases(kind: type) -> None:
    """Checks that the bases of a new class do not hide each other's members."""
