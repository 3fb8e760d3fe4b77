"""Store jobs, or work them off; then take a lock. Input: a hub, and `store` or `work`. Output: jobs and lock token."""

import json
import sys

import anyio

from mpreg_client import Client


async def main(hub, action):
    jobs = {}
    async with Client(hub, connect_timeout=30.0) as client:
        if action == "store":
            await client.queue("mail").put(*({"number": number, "to": "Zoë"} for number in range(10)))
            await client.queue("ordered").put(1, 2, 3, key="customer-7")
            await client.queue("raw").put(b"\x00\xff")
        else:
            for name in ("mail", "ordered", "raw"):
                async for job in client.queue(name).work(until_empty=True):
                    jobs.setdefault(name, []).append(job.payload.hex() if name == "raw" else job.payload)
                    await job.ack()
        async with client.lock("report", timeout=60) as lock:
            return {"jobs": jobs, "token": lock.token}


json.dump(anyio.run(main, *json.load(sys.stdin)), sys.stdout)
