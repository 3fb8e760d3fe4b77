"""Stubs for mypy and pyright: nothing runs this. Both must report each line with `type: ignore`, and no other."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Protocol, assert_type

from mpreg_client import Client, ServiceError, sync, with_options


@dataclass
class OutOfStockError(ServiceError):
    item: str


class Stock(Protocol):
    async def reserve(self, item: str, count: int = 1) -> int: ...

    def levels(self, item: str) -> AsyncIterator[float]: ...


class Prices:
    def __init__(self, currency: str) -> None:
        self._currency = currency

    def of(self, item: str) -> float:
        return 1.0

    def history(self) -> Iterator[float]:
        yield 1.0


async def awaiting(client: Client) -> None:
    stock = client.stub(Stock, timeout=1.0)
    try:
        assert_type(await with_options(stock, key="ada").reserve("tea", count=2), int)
    except OutOfStockError as error:
        assert_type(error.item, str)
    assert_type([it async for it in stock.levels("tea")], list[float])
    assert_type(await client.stub(Prices.of)("tea"), float)
    assert_type([it async for it in client.stub(Prices.history)()], list[float])
    async with client.subscribe("counts", int) as messages:
        assert_type((await anext(messages)).payload, int)
    await stock.reserve(3)  # type: ignore[arg-type]
    await stock.reserv("tea")  # type: ignore[attr-defined]
    await stock.reserve()  # type: ignore[call-arg]
    with_options(stock, timeout="1")  # type: ignore[arg-type]


def blocking(client: sync.Client) -> None:
    client.serve_all(Prices, Prices("EUR"))
    assert_type(client.stub(Prices).of("tea"), float)
    assert_type(client.stub(Stock.reserve, key="ada")("tea"), int)
    assert_type(list(client.stub(Stock.levels)("tea")), list[float])
    client.stub(Prices).off("tea")  # type: ignore[attr-defined]
    client.stub(Stock.reserve)("tea", "2")  # type: ignore[arg-type]
    client.stub(Stock.reserv)  # type: ignore[attr-defined]
