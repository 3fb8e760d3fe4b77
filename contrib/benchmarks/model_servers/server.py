"""A model server that only sleeps: a request waits for a slot, and holds it for its cost."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from itertools import count, takewhile
from time import monotonic
from typing import Any

from mpreg_testkit.traces.model import Instance

ITEM_EVERY_S = 1.2
"""150 tokens of 8 ms. An item for each token would measure the machine's CPU instead of the balancer."""


class ModelServer:
    """The payload has `first_item_s` and `cost_s`. Each item says when it was made, and by which instance."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._slots = asyncio.Semaphore(instance.slots)

    async def generate(self, payload: Any) -> AsyncGenerator[Any]:
        """Yield the items of a request."""
        async with self._slots:
            began_s, cost_s = monotonic(), payload["cost_s"]
            for due_s in (*takewhile(lambda it: it < cost_s, count(payload["first_item_s"], ITEM_EVERY_S)), cost_s):
                await asyncio.sleep(began_s + due_s / self._instance.speed - monotonic())
                yield {"at": monotonic(), "by": self._instance.id}

    async def stream(self, request: Any) -> AsyncGenerator[Any]:
        """The handler of a stream."""
        async with aclosing(self.generate(request.payload)) as items:
            async for item in items:
                yield item

    async def unary(self, request: Any) -> Any:
        """The handler of a unary call. It replies at the end, with the first item."""
        items = [item async for item in self.generate(request.payload)]
        return items[0]
