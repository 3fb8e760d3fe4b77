"""Serves under its name. For each name on its input, it calls that program, and prints what has arrived."""

import json
import sys

import anyio

from mpreg_client import Client, Response

HEADERS = {"tenant": "acme"}


async def call(client, other):
    how = {"headers": HEADERS, "tags": {"version": "2"}, "key": "user-7", "priority": 3, "wait_for_ready": True}
    reply = await client.request(other, None, timeout=30, **how)
    queue = client.queue(other)
    await queue.bind(f"{other}.done")
    await queue.put("put", headers=HEADERS, delay=0.1)
    await client.publish(f"{other}.done", "published", headers=HEADERS, at_least_once=True)
    done = {}
    async with queue.work() as jobs:
        while len(done) < 2:
            job = await anext(jobs)
            done[job.payload] = dict(job.headers)
            await job.ack()
    return {"request": reply.payload, "reply": dict(reply.headers), **done}


async def handle(request):
    return Response([dict(request.headers), request.priority], headers=HEADERS)


async def main(hub, name):
    async with Client(hub, connect_timeout=30.0) as client:
        await client.serve(name, handle, tags={"version": "2"})
        while other := await anyio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(await call(client, other.strip())), flush=True)


anyio.run(main, *sys.argv[1:])
