"""Operators, properties and keyword arguments of a proxy."""

from dataclasses import dataclass, field

import pytest

from pyraft_lite import Replicated, command, query


@dataclass
class Stock(Replicated):
    """Has the operators of a dictionary."""

    counts: dict[str, int] = field(default_factory=dict)

    @command
    def __setitem__(self, item: str, count: int) -> None:
        self.counts[item] = count

    @query
    def __getitem__(self, item: str) -> int:
        return self.counts[item]

    def __contains__(self, item: str) -> bool:
        return self.has(item)

    @query
    def has(self, query: str = "nails") -> bool:
        return query in self.counts

    @property
    @query
    def size(self) -> int:
        return len(self.counts)


async def test_an_operator_that_cannot_be_awaited_shows_the_awaitable_form():
    async with Stock.in_memory() as stock:
        with pytest.raises(TypeError, match=r"await client.__setitem__\(key, value\)"):
            stock["nails"] = 3
        with pytest.raises(TypeError, match=r"await client.__contains__\(key\)"):
            assert "nails" in stock
        with pytest.raises(TypeError, match="not iterable"):
            iter(stock)
        assert not await stock.__contains__("nails")
        await stock.__setitem__("nails", 3)
        assert (await stock["nails"], await stock.size) == (3, 1)


def test_operators_and_properties_work_on_a_synchronous_client():
    with Stock.in_memory() as stock:
        stock["nails"] = 3
        assert "screws" not in stock
        assert stock.size == next(stock.watch(Stock.size)) == 1


def test_a_watch_takes_the_keyword_query_in_both_meanings():
    with Stock.in_memory() as stock:
        stock["nails"] = 3
        assert next(stock.watch(query=Stock.has))
        assert not next(stock.watch(Stock.has, query="screws"))


def test_a_query_above_a_property_is_rejected():
    with pytest.raises(TypeError, match="property"):
        query(property(lambda self: 1))
