"""What `mpreg serve --port` learns of its server by itself: whether it responds, and which connections it has."""

import re
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

import anyio

from mpreg_core import Endpoint
from mpreg_node.runtime.addresses import addresses_of

PROBE_TIMEOUT_S, CONNECT_TIMEOUT_S = 20.0, 1.0
HEAD_BYTES, EXCERPT_CHARACTERS = 4_096, 120

TCP_TABLES = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
ESTABLISHED = "01"

_STATUS = re.compile(rb"HTTP/1\.\d (\d{3})")


class Response(NamedTuple):
    """The first bytes that a server has sent. They are empty if it has not responded."""

    start: bytes

    @property
    def status(self) -> int:
        """0 if it is no HTTP."""
        return int(found[1]) if (found := _STATUS.match(self.start)) else 0

    def described(self, *, with_body: bool) -> str:
        """Say what it is. The body of an application's check may have secrets."""
        if not self.status:
            return "it responds with something else than HTTP" if self.start else "it does not respond"
        body = " ".join(self.start.partition(b"\r\n\r\n")[2].decode(errors="replace").split())
        return f"it responds with {self.status} {body[:EXCERPT_CHARACTERS] * with_body}".rstrip()


async def is_open(address: Endpoint) -> bool:
    with anyio.move_on_after(CONNECT_TIMEOUT_S), suppress(OSError):
        async with await anyio.connect_tcp(*address):
            return True
    return False


async def probe(address: Endpoint, path: str) -> Response:
    """Send `GET` for a path, or without one `HEAD /`."""
    target = f"GET {path}" if path else "HEAD /"
    start = b""
    with anyio.move_on_after(PROBE_TIMEOUT_S), suppress(OSError, anyio.BrokenResourceError):
        async with await anyio.connect_tcp(*address) as stream:
            await stream.send(f"{target} HTTP/1.0\r\nHost: {address}\r\nUser-Agent: mpreg\r\n\r\n".encode())
            async for part in stream:  # to its end, or the server would log a broken pipe
                start = (start + part)[:HEAD_BYTES]
    return Response(start)


def connections_to(address: Endpoint) -> list[Endpoint]:
    """Return the clients that are connected to an address, by proc_net(5). Raises `OSError` without that. It blocks.

    The kernel knows each of them. A hub forgets its count when it restarts, and never sees a client that came by DNS.
    A local client's end counts too, because a server in a container has its own end in another table.
    """
    wanted = {it for host in addresses_of(address.host) for it in _as_in_table(host, address.port)}
    texts = [it.read_text() for it in TCP_TABLES if it is TCP_TABLES[0] or it.exists()]
    rows = (line.split()[1:4] for text in texts for line in text.splitlines()[1:])
    peers = (
        far if near in wanted else near for near, far, state in rows if state == ESTABLISHED and {near, far} & wanted
    )
    return sorted(set(map(_endpoint_of, peers)))


def _endpoint_of(text: str) -> Endpoint:
    """An IPv4 client has a longer form at a server that listens on both."""
    words, _, port = text.partition(":")
    host = ip_address(b"".join(int(it, 16).to_bytes(4, sys.byteorder) for it in re.findall(".{8}", words)))
    return Endpoint(str(getattr(host, "ipv4_mapped", None) or host), int(port, 16))


def _as_in_table(host: str, port: int) -> list[str]:
    """Return the forms of an address: words of 32 bits in the machine's byte order, in hexadecimal."""
    packed = ip_address(host.partition("%")[0]).packed
    forms = [packed] if len(packed) == 16 else [packed, socket.inet_pton(socket.AF_INET6, f"::ffff:{host}")]
    words = ([int.from_bytes(it[at : at + 4], sys.byteorder) for at in range(0, len(it), 4)] for it in forms)
    return ["".join(f"{word:08X}" for word in it) + f":{port:04X}" for it in words]
