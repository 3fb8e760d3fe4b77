"""A typed service, whose class is also its callers' interface. The argument is the version: 2 gives a discount."""

import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Literal

import anyio

from cafe import telemetry
from mpreg_client import Client, ServiceError, current_request, until_stopped


@dataclass
class Order:
    id: str
    customer: str
    drinks: list[str]


@dataclass
class Bill:
    cents: int
    version: str


@dataclass
class Progress:
    stage: Literal["brewing", "ready"]
    barista: str


@dataclass
class NotOnMenuError(ServiceError):
    drinks: list[str]


@dataclass
class Till:
    client: Client
    version: str

    async def bill(self, order: Order) -> Bill:
        prices = await self.client.request("office", None, reply=dict[str, int], headers=current_request().headers)
        if unknown := set(order.drinks) - set(prices):
            raise NotOnMenuError(sorted(unknown))
        cents = sum(prices[drink] for drink in order.drinks)
        return Bill(cents * 9 // 10 if self.version == "2" else cents, self.version)

    async def follow(self, order_id: str) -> AsyncIterator[Progress]:
        async for step in self.client.state.watch(f"orders/{current_request().headers['tenant']}/{order_id}", Progress):
            if step is not None:
                yield step
            if step is None or step.stage == "ready":
                return


async def main(version: str) -> None:
    async with Client() as client:
        client.add_middleware(telemetry.access_log)
        await client.serve_all(Till, Till(client, version), tags={"version": version})
        await until_stopped()


if __name__ == "__main__":
    telemetry.configure("till")
    anyio.run(main, sys.argv[1])
