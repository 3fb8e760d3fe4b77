"""Serves streams and bodies under its name. For each name on its input, it calls those, and prints what came."""

import sys

import anyio

from mpreg_client import Client, NotFoundError, reply_body, serving_body


async def rows(total: int):
    await anyio.sleep(0.1)
    for number in range(total):
        yield number
    raise NotFoundError("no more")


async def copy(request, body):
    whole = b"".join([part async for part in body])

    async def parts():
        yield whole

    return parts()


async def call(client, name):
    while not (await client.discover(f"{name}.rows") and await client.discover(f"body.{name}.copy")):
        await anyio.sleep(0.05)
    got, sent = [], bytes(range(256)) * 6_000
    async with reply_body(client, f"{name}.copy", None, sent) as parts:
        is_whole = b"".join([part async for part in parts]) == sent
    try:
        async for row in client.stream(f"{name}.rows", 1_500):
            got.append(row)
    except NotFoundError as error:
        print(is_whole, got == [*range(1_500)], error.message, flush=True)


async def main(hub, name):
    async with Client(hub) as client, serving_body(client, f"{name}.copy", copy):
        await client.serve(f"{name}.rows", rows)
        while other := await anyio.to_thread.run_sync(sys.stdin.readline):
            await call(client, other.strip())


anyio.run(main, *sys.argv[1:])
