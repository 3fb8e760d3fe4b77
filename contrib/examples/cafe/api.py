"""The public API, on FastAPI: it takes orders, and streams their progress."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from cafe import telemetry
from cafe.till import Bill, NotOnMenuError, Order, Progress, Till
from mpreg_client import Client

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
    """The `key` keeps a customer at one till, and so at one version. The event waits for the baristas."""
    try:
        bill = await client.stub(Till, key=order.customer, headers={"tenant": tenant}).bill(order)
    except NotOnMenuError as error:
        raise HTTPException(422, {"not_on_menu": error.drinks}) from None
    await client.publish("orders.placed", order, at_least_once=True, headers={"tenant": tenant})
    return bill


@app.get("/{tenant}/orders/{order_id}")
async def follow(tenant: str, order_id: str) -> AsyncIterator[Progress]:
    async for progress in client.stub(Till, headers={"tenant": tenant}).follow(order_id):
        yield progress
