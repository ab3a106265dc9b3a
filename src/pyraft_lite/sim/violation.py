"""The error that both simulators raise."""


class Violation(Exception):
    """A guarantee of Raft was violated.

    Attributes:
        invariant: The name of the guarantee.
        at: Virtual time in seconds; set by the simulation.
    """

    def __init__(self, invariant: str, description: str) -> None:
        super().__init__(f"{invariant}: {description}")
        self.invariant: str = invariant
        self.at: float = 0.0
