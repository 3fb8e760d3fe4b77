"""A program that serves, works and subscribes until SIGTERM. Arguments: `async`, `sync` or `node`, a hub, and a name.

It prints a line when it begins and when it has finished an item. Each item calls the service `gate`, by which a test
holds it up, and then makes another request. The program does not wait for its loops: the client must.
"""

import asyncio
import os
import sys
from threading import Thread

from mpreg_client import Client, sync, until_stopped


def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


async def run(federation):
    async def handle(item):
        say("begun", item.payload)
        await federation.request("gate", item.payload, timeout=60)
        await federation.request("gate", None)

    async def work():
        async with federation.queue("jobs").work(within=600, ahead=5) as jobs:
            async for job in jobs:
                await handle(job)
                await job.ack()
                say("done", job.payload)

    async def listen():
        async with federation.subscribe("news", queue="readers") as messages:
            say("ready")
            async for message in messages:
                await handle(message)
                say("done", message.payload)

    await federation.serve("work", handle, concurrency=20)
    tasks = [asyncio.create_task(work()), asyncio.create_task(listen())]
    await until_stopped()
    say("stopping")
    return tasks


async def main(make):
    async with make() as federation:
        while "gate" not in [service.name for service in await federation.services()]:
            await asyncio.sleep(0.05)
        tasks = await run(federation)
    for task in tasks:
        task.result()


def run_blocking(client):
    def handle(item):
        say("begun", item.payload)
        client.request("gate", item.payload, timeout=60)
        client.request("gate", None)

    def work():
        with client.queue("jobs").work(within=600, ahead=5) as jobs:
            for job in jobs:
                handle(job)
                job.ack()
                say("done", job.payload)

    def listen():
        with client.subscribe("news", queue="readers") as messages:
            say("ready")
            for message in messages:
                handle(message)
                say("done", message.payload)

    with client:
        client.serve("work", handle, concurrency=20)
        for loop in (work, listen):
            Thread(target=loop, daemon=True).start()
        sync.until_stopped()
        say("stopping")


if __name__ == "__main__":
    kind, where, name = sys.argv[1:]
    if kind == "sync":
        run_blocking(sync.Client(where, name=name))
    elif kind == "async":
        asyncio.run(main(lambda: Client(where, name=name)))
    else:
        from mpreg_node import Node, load_config

        asyncio.run(main(lambda: Node(load_config(where))))
