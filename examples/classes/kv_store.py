from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query, serve


@dataclass
class KeyValueStore(Replicated):
    values: dict[str, str] = field(default_factory=dict)

    @command
    def put(self, key: str, value: str) -> None:
        self.values[key] = value

    @command
    def compare_and_set(self, key: str, expected: str | None, value: str) -> bool:
        if self.values.get(key) != expected:
            return False
        self.values[key] = value
        return True

    @command
    def delete(self, key: str) -> None:
        self.values.pop(key, None)

    @query
    def get(self, key: str) -> str | None:
        return self.values.get(key)


if __name__ == "__main__":
    serve(KeyValueStore)  # ADDRESS --data DIR --peers HOST:PORT,…
