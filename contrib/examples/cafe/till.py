"""A typed service and a stream. The argument is the version: version 2 gives a discount."""

import sys
from collections.abc import AsyncIterator

import anyio

from cafe import telemetry
from cafe.models import Bill, Order, Progress, progress_key
from mpreg_client import Client, NotFoundError, Request, until_stopped


class Till:
    def __init__(self, client: Client, version: str) -> None:
        self._client, self._version = client, version

    async def bill(self, order: Order, request: Request) -> Bill:
        prices = await self._client.request("office", None, reply=dict[str, int], headers=request.headers)
        if unknown := set(order.drinks) - set(prices):
            raise NotFoundError(f"not on the menu: {', '.join(sorted(unknown))}")
        cents = sum(prices[drink] for drink in order.drinks)
        return Bill(cents * 9 // 10 if self._version == "2" else cents, self._version)

    async def follow(self, order_id: str, request: Request) -> AsyncIterator[Progress]:
        async for progress in self._client.state.watch(progress_key(request.headers["tenant"], order_id), Progress):
            if progress is not None:
                yield progress
            if progress is None or progress.stage == "ready":
                return


async def main(version: str) -> None:
    async with Client() as client:
        client.add_middleware(telemetry.access_log)
        till = Till(client, version)
        await client.serve("till.follow", till.follow)
        await client.serve("till.bill", till.bill, tags={"version": version})
        await until_stopped()


if __name__ == "__main__":
    telemetry.configure("till")
    anyio.run(main, sys.argv[1])
