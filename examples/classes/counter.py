from dataclasses import dataclass

from pyraft_lite import Replicated, command, query, serve


@dataclass
class Counter(Replicated):
    value: int = 0

    @command
    def add(self, amount: int = 1) -> int:
        self.value += amount
        return self.value

    @query
    def read(self) -> int:
        return self.value


if __name__ == "__main__":
    serve(Counter)  # ADDRESS --data DIR --peers HOST:PORT,…
