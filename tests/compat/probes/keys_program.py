"""Writes two new keys and the key `decided`, and prints their policies."""

import sys

import anyio

from mpreg_client import Client


async def main(hub):
    async with Client(hub, connect_timeout=30.0) as client:
        for key, how in (("named", {"consistency": "eventual"}), ("plain", {}), ("decided", {})):
            print((await client.state.put(key, 1, **how)).policy)


anyio.run(main, *sys.argv[1:])
