"""The public API, on FastAPI: it takes orders, and streams their progress."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from cafe import telemetry
from cafe.models import Bill, Order, Progress
from mpreg_client import Client, NotFoundError

telemetry.configure("api")
client = Client()
client.add_middleware(telemetry.access_log)


@asynccontextmanager
async def connected(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=connected)


@app.post("/{tenant}/orders", status_code=202)
async def place(tenant: str, order: Order) -> Bill:
    """The `key` keeps a customer at one till, and so at one version. The `id` makes a repeated order harmless."""
    headers = {"tenant": tenant}
    try:
        bill = await client.request("till.bill", order, reply=Bill, key=order.customer, headers=headers)
    except NotFoundError as error:
        raise HTTPException(422, error.message) from None
    await client.queue("orders", Order).put(order, id=f"{tenant}/{order.id}", headers=headers)
    return bill


@app.get("/{tenant}/orders/{order_id}")
async def follow(tenant: str, order_id: str) -> AsyncIterator[Progress]:
    async for progress in client.stream("till.follow", order_id, item=Progress, headers={"tenant": tenant}):
        yield progress
