"""Notifies systemd that the node is ready, reloads or stops, and feeds its watchdog (sd_notify(3))."""

import os
import socket
import time
from collections.abc import Mapping

MICROSECONDS = 1_000_000


def socket_address(address: str) -> str:
    """Return the address that a value of `NOTIFY_SOCKET` stands for."""
    return "\0" + address[1:] if address[0] == "@" else address


def notify(*lines: str, env: Mapping[str, str] = os.environ) -> None:
    """Tell the service manager, if one runs this process and wants to know."""
    address = env.get("NOTIFY_SOCKET", "")
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)  # a manager that is busy must not stop the node
            try:
                sock.sendto("\n".join(lines).encode(), socket_address(address))
            except OSError:
                pass  # it will ask again, or end the process


def reloading() -> None:
    """The node reads its configuration again, until it is `READY=1`."""
    notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")


async def live(env: Mapping[str, str] = os.environ) -> None:
    """Feed the watchdog three times in each of its timeouts.

    This runs in the event loop, so systemd restarts a node that hangs.
    """
    import anyio

    if env.get("WATCHDOG_USEC") and env.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid()):
        while True:
            notify("WATCHDOG=1", env=env)
            await anyio.sleep(int(env["WATCHDOG_USEC"]) / MICROSECONDS / 3)
