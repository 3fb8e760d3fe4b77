"""Graceful shutdown of a program that serves: waits for SIGINT or SIGTERM."""

import signal

import anyio


async def until_stopped() -> None:
    """Wait for SIGINT or SIGTERM. Then leave the client's context, which drains its requests in flight.

    Example::

        async with Client("hub-1:8084", drain_timeout=20) as client:
            await until_stopped()
    """
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async for _ in signals:
            return
