"""`serve HUB SERVICE [CONCURRENCY]` serves until its input ends. Without arguments, it sends a burst of requests."""

import asyncio
import json
import sys

import mpreg_client as mp


async def serve(hub, service, concurrency=None):
    running, pool = set(), asyncio.Semaphore(2)

    async def work(request):
        if request.payload == "decline" and concurrency:
            raise mp.DeclinedError(retry_after_s=2)
        running.add(request.id)
        try:
            async with pool:
                await asyncio.sleep(0.05)
            return len(running)
        finally:
            running.remove(request.id)

    async with mp.Client(hub) as client:
        await client.serve(service, work, **({"concurrency": int(concurrency)} if concurrency else {}))
        await asyncio.to_thread(sys.stdin.read)


async def burst(hub, service, payload, count, timeout):
    async def ask():
        try:
            reply = await client.request(service, payload, timeout=timeout, idempotent=True)
        except mp.MpregError as error:
            return {"code": error.code, "definite": error.definite, "status": getattr(error, "status", None)}
        return {"code": "ok", "payload": reply.payload}

    async with mp.Client(hub) as client:
        json.dump(await asyncio.gather(*(ask() for _ in range(count))), sys.stdout)


asyncio.run(serve(*sys.argv[2:]) if sys.argv[1:] else burst(*json.load(sys.stdin)))
