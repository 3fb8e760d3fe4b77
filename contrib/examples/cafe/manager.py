"""A leader: however many managers run, one writes the report."""

from contextlib import suppress

import anyio

from cafe import telemetry
from mpreg_client import Client, LeaseLostError, until_stopped


async def manage(client: Client) -> None:
    while True:
        with suppress(LeaseLostError):
            async with client.lead("manager"):
                while True:
                    served = await client.counter("served").get()
                    await client.state.put("report", {"served": served, "manager": client.name})
                    await anyio.sleep(1)


async def main() -> None:
    async with Client() as client, anyio.create_task_group() as tasks:
        tasks.start_soon(manage, client)
        await until_stopped()
        tasks.cancel_scope.cancel()  # resigns, so the next manager leads at once


if __name__ == "__main__":
    telemetry.configure("manager")
    anyio.run(main)
