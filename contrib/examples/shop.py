"""A web service on FastAPI: it takes goods from the stock, another service, and puts a letter into a queue.

`MPREG_HUBS=hub-1:8084,hub-2:8084 uvicorn shop:app` runs it. `test_shop.py` has its tests.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Request

from mpreg_client import Client


@dataclass
class Order:
    item: str
    count: int
    email: str


@dataclass
class Taken:
    """The stock's response: how many are left, or a negative number if there are too few."""

    left: int


@asynccontextmanager
async def connected(app: FastAPI) -> AsyncIterator[dict[str, Client]]:
    """One client for all requests, as long as the service runs."""
    async with Client() as client:
        yield {"client": client}


async def client_of(request: Request) -> Client:
    client: Client = request.state.client
    return client


app = FastAPI(lifespan=connected)


@app.post("/orders", status_code=202)
async def order(order: Order, client: Annotated[Client, Depends(client_of)]) -> Taken:
    taken = await client.request("stock.take", {"item": order.item, "count": order.count}, reply=Taken)
    if taken.left < 0:
        raise HTTPException(409, f"too few of {order.item}")
    await client.queue("mail").put({"to": order.email, "text": f"{order.count} x {order.item} will come soon"})
    return taken
