"""Graceful shutdown of a program that serves: waits for SIGINT or SIGTERM."""

import signal

import anyio


async def until_stopped() -> None:
    """Wait until somebody stops the program: with Ctrl-C, or with SIGTERM, as systemd and Kubernetes do.

    Then leave the client's context. The client takes no new requests, and waits for those that run.
    """
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async for _ in signals:
            return
