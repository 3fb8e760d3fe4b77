# cron.py
import time

import anyio

from mpreg_client import Client


async def schedule(client: Client, period: float = 3600.0) -> None:
    while True:
        ticks, elapsed = divmod(time.time(), period)
        await client.queue("reports").put((ticks + 1) * period, id=f"tick-{ticks + 1:.0f}", delay=period - elapsed)
        await anyio.sleep(period / 3)
