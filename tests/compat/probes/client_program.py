"""A program as the manual shows it. Input: a hub, and a name for its keys. Output: the steps that ran."""

import json
import sys

import anyio

import mpreg_client as library


async def request(client, name):
    async def total(request):
        return {"total": sum(request.payload["items"])}

    await client.serve(f"{name}.total", total)
    reply = await client.request(f"{name}.total", {"items": [1, 2]}, timeout=30.0)
    assert (reply.payload, reply.served_by) == ({"total": 3}, "hub")
    try:
        await client.request("nobody.serves", 1, timeout=0.5)
    except Exception as error:
        code = error.code
    assert code in ("no_route", "timeout")


async def publish(client, name):
    async with client.subscribe(f"{name}.#") as messages:
        for at_least_once in (False, True):
            await client.publish(f"{name}.eu", {"sure": at_least_once}, at_least_once=at_least_once)
            assert (await anext(messages)).payload == {"sure": at_least_once}


async def serve(client, name):
    async def store(request, body):
        return sum([len(part) async for part in body])

    async def parts():
        for _ in range(20):
            yield b"x" * 100_000

    async def fetch(request, body):
        return parts()

    async with library.serving_body(client, f"{name}.store", store):
        assert (await library.request_body(client, f"{name}.store", parts(), "a", timeout=30.0)).payload == 2_000_000
    async with (
        library.serving_body(client, f"{name}.fetch", fetch),
        library.reply_body(client, f"{name}.fetch", "a", timeout=30.0) as body,
    ):
        assert sum([len(part) async for part in body]) == 2_000_000


async def state(client, name):
    entry = await client.state.put(name, {"ä": 1}, consistency="linearizable")
    await client.state.put(name, 2, if_version=entry.version)
    assert (await client.state.get(name, consistency="linearizable")).value == 2
    assert await anext(client.state.watch(name)) == 2


async def counter(client, name):
    await client.counter(f"{name}-count").add(3)
    assert await client.counter(f"{name}-count").get() == 3


async def lock(client, name):
    async with client.lock(name) as first:
        token = first.token
    async with client.lock(name) as second:
        assert second.token > token


async def queue(client, name):
    await client.queue(name).put(1, 2)
    done = []
    async for job in client.queue(name).work(until_empty=True):
        done.append(job.payload)
        await job.ack()
    assert done == [1, 2]


async def propose(client, name):
    assert (await client.propose(f"{name}-decided", 1)).status == "committed"


async def main(hub, name):
    async with library.Client(hub, connect_timeout=30.0) as client:
        steps = (request, publish, serve, state, counter, lock, queue, propose)
        for step in steps:
            await step(client, name)
    return [step.__name__ for step in steps]


json.dump(anyio.run(main, *json.load(sys.stdin)), sys.stdout)
