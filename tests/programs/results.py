# results.py
from uuid import uuid4

from mpreg_client import Client


async def squarer(client: Client) -> None:
    async for job in client.queue("squares", int).work():
        await client.state.put(job.headers["result-key"], job.payload**2, ttl=3600)
        await job.ack()


async def square(client: Client, number: int) -> int:
    key = f"results/{uuid4()}"
    await client.queue("squares").put(number, headers={"result-key": key})
    return await anext(client.state.watch(key, int))
