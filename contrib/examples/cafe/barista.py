"""A worker. At SIGTERM it finishes its order, and leaves the others in the queue."""

import anyio

from cafe import telemetry
from cafe.till import Order, Progress
from mpreg_client import Client, until_stopped

BREW_S = 0.05


async def work(client: Client) -> None:
    await client.queue("orders").bind("orders.placed")
    async for job in client.queue("orders", Order).work():
        key = f"orders/{job.headers['tenant']}/{job.payload.id}"
        await client.state.put(key, Progress("brewing", client.name), ttl=3600)
        await anyio.sleep(BREW_S * len(job.payload.drinks))
        await client.counter("served").add()
        await client.state.put(key, Progress("ready", client.name), ttl=3600)
        await job.ack()


async def main() -> None:
    async with Client() as client, anyio.create_task_group() as tasks:
        client.add_middleware(telemetry.access_log)
        tasks.start_soon(work, client)
        await until_stopped()


if __name__ == "__main__":
    telemetry.configure("barista")
    anyio.run(main)
