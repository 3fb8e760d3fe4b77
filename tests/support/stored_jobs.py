"""Store jobs, or work them off; then take a lock. It runs with the client of each release that has queues.

As a program, it takes a hub and `store` or `work`, and prints the jobs and the lock's token as JSON.
"""

import json
import socket
import sys

import anyio

JOBS = {"mail": [{"number": number, "to": "Zoë"} for number in range(10)], "ordered": [1, 2, 3], "raw": ["00ff"]}


async def run(client, action):
    jobs = {}
    if action == "store":
        await client.queue("mail").put(*JOBS["mail"])
        await client.queue("ordered").put(*JOBS["ordered"], key="customer-7")
        await client.queue("raw").put(*map(bytes.fromhex, JOBS["raw"]))
    else:
        for name in JOBS:
            async for job in client.queue(name).work(until_empty=True):
                jobs.setdefault(name, []).append(job.payload.hex() if name == "raw" else job.payload)
                await job.ack()
        jobs.get("mail", []).sort(key=lambda job: job["number"])
    async with client.lock("report", timeout=60) as lock:
        return {"jobs": jobs, "token": lock.token}


async def main(hub, action):
    from mpreg_client import Client

    async with Client(hub, connect_timeout=30.0) as client:
        return await run(client, action)


if __name__ == "__main__":
    socket.gethostname = lambda: "machine"  # the holder of a lock is stored with its host
    json.dump(anyio.run(main, *sys.argv[1:]), sys.stdout)
