"""Stubs for mypy and pyright: nothing runs this. Both must report each line with `type: ignore`, and no other."""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, closing
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar, assert_type

from mpreg_client import Client, ServiceError, Stream, sync, with_options

T = TypeVar("T")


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


class Chat(Protocol):
    def generate(self) -> AsyncGenerator[str]: ...

    def replay(self) -> Stream[str]: ...


class Store(Generic[T]):
    async def get(self, default: T) -> T:
        return default


class Names(Store[str]):
    pass


async def closing_streams(client: Client, blocking: sync.Client) -> None:
    async with aclosing(client.stub(Chat).generate()) as tokens, client.stub(Chat).replay() as replayed:
        assert_type((await anext(tokens), await anext(replayed)), tuple[str, str])
    async with client.stub(Stock.levels)("tea") as levels, aclosing(client.stream("s", 1, item=int)) as numbers:
        assert_type((await anext(levels), await anext(numbers)), tuple[float, int])
    with closing(blocking.stub(Chat.generate)()) as words:
        assert_type(next(words), str)


async def inheriting(client: Client, blocking: sync.Client) -> None:
    assert_type(await client.stub(Names.get, of=Names)("ada"), str)
    blocking.stub(Names.get, of=Names)(1)  # type: ignore[arg-type]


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
