"""Opening a TCP connection to an endpoint: its addresses, tried one after another with a head start.

Happy Eyeballs (RFC 8305): the next address is tried when the one before failed or did not connect in 250 ms; whichever
connects first is used.
"""

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import suppress

import anyio

from mpreg_core.names import Endpoint
from mpreg_core.sockets.addresses import Address, resolve
from mpreg_core.sockets.errors import evidence_of
from mpreg_core.sockets.forks import not_inherited

HEAD_START_S = 0.25  # RFC 8305, section 8, "Connection Attempt Delay"
REDIAL_S = 2.0
"""TCP doubles the time between its SYNs. A new attempt at this interval notices soon that a partition has healed."""

ADDRESSES_MAX = 8  # of a name; the rest are not tried


async def dial(to: Endpoint) -> socket.socket:
    """A connected non-blocking socket. Raises `OSError` when no address connects, `ValueError` for a bad endpoint."""
    if not 0 < to.port < 65_536:
        raise ValueError(f"expected a port of 1 to 65535, got {to.port}")
    addresses = (await resolve(to, socket.AF_UNSPEC, socket.SOCK_STREAM))[:ADDRESSES_MAX]
    return await race(alternate(addresses))


def alternate(addresses: Sequence[Address]) -> list[Address]:
    """Interleave the address families, so that a broken one costs one attempt delay (RFC 8305, section 4)."""
    first = [entry for entry in addresses if entry.family == addresses[0].family]
    second = [entry for entry in addresses if entry.family != addresses[0].family]
    turns = [entry for pair in zip(first, second, strict=False) for entry in pair]
    return turns + first[len(second) :] + second[len(first) :]


async def race(addresses: Sequence[Address]) -> socket.socket:
    """Return the first attempt that connects. If all fail, raise the most informative `OSError`."""
    connected: list[socket.socket] = []
    errors: list[OSError] = []

    async def attempt(address: Address, failed: anyio.Event) -> None:
        try:
            win(await connect(address))
        except OSError as error:
            errors.append(error)
            failed.set()
            if len(errors) == len(addresses):
                group.cancel_scope.cancel()

    async def redial(address: Address) -> None:
        with anyio.move_on_after(REDIAL_S), suppress(OSError):  # the first attempt goes on, and gives the error
            win(await connect(address))

    def win(made: socket.socket) -> None:
        if connected:
            made.close()
        else:
            connected.append(made)
            group.cancel_scope.cancel()

    try:
        async with anyio.create_task_group() as group:
            for address in addresses:
                failed = anyio.Event()
                group.start_soon(attempt, address, failed)
                with anyio.move_on_after(HEAD_START_S):
                    await failed.wait()
            while True:
                await anyio.sleep(REDIAL_S)
                for address in addresses:
                    group.start_soon(redial, address)
    except BaseException:  # cancelled, perhaps just when one had connected
        for made in connected:
            made.close()
        raise
    if connected:
        return connected[0]
    raise min(errors, key=lambda error: ("refused", "reset", "unreachable", None).index(evidence_of(error)))


async def connect(address: Address) -> socket.socket:
    """A connection to one address. Raises `OSError`."""
    made = not_inherited(socket.socket(address.family, socket.SOCK_STREAM))
    try:
        made.setblocking(False)
        number = made.connect_ex(address.address)
        if number in (errno.EINPROGRESS, errno.EWOULDBLOCK):
            await anyio.wait_writable(made)
            number = made.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if not number and made.getsockname() == made.getpeername():
            # If nothing listens on a local port, the kernel may pick that port as the source, too.
            # The socket then connects to itself (RFC 9293, 3.5, simultaneous open).
            number = errno.ECONNREFUSED
        if number:
            raise OSError(number, os.strerror(number))
    except BaseException:
        made.close()
        raise
    return made
