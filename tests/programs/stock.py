# stock.py
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Protocol

import anyio

from mpreg_client import Client, ServiceError, with_options


@dataclass
class OutOfStockError(ServiceError):
    item: str
    left: int


class Stock(Protocol):
    async def reserve(self, item: str, count: int = 1) -> int: ...

    def items(self) -> AsyncIterator[str]: ...


@dataclass
class Shelf(Stock):
    counts: dict[str, int]

    async def reserve(self, item: str, count: int = 1) -> int:
        if (left := self.counts.get(item, 0)) < count:
            raise OutOfStockError(item, left)
        self.counts[item] = left - count
        return self.counts[item]

    async def items(self) -> AsyncIterator[str]:
        for item in list(self.counts):
            yield item


async def main(*hubs: str) -> None:
    async with Client(*hubs) as client:
        await client.serve_all(Stock, Shelf({"tea": 3}))
        stock = client.stub(Stock, timeout=2.0)
        print([item async for item in stock.items()], await stock.reserve("tea"))
        try:
            await with_options(stock, key="ada").reserve("tea", count=5)
        except OutOfStockError as error:
            print("only", error.left)


if __name__ == "__main__":
    anyio.run(main, "hub-1:8084", "hub-2:8084")
