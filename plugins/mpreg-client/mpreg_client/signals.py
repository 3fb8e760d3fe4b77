"""Graceful shutdown of a program that serves: waits for SIGINT or SIGTERM."""

import signal

import anyio

from mpreg_client.loops import stop_loops

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


async def until_stopped() -> None:
    """Wait for SIGINT or SIGTERM. Then leave the client's context, which drains its requests in flight.

    At the signal, the open loops over jobs and messages finish their current item and end, and prefetched jobs return
    to their queues. The client waits for these loops, too. A loop inside a request's handler goes on.

    Example::

        async with Client("hub-1:8084", drain_timeout=20) as client:
            await until_stopped()
    """
    with anyio.open_signal_receiver(*STOP_SIGNALS) as signals:
        await anext(signals)
    stop_loops()
