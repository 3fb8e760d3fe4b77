"""Streams of mpreg, through a hub, beside those of grpc.aio, which connects directly.

    python contrib/benchmarks/streams_comparison.py --security tls
    python contrib/benchmarks/streams_comparison.py delay --security tls

Items have 128 bytes, and come from another process. All programs run on uvloop.

- `rate`: items a second of one stream, and of 100, from handlers that never wait.
- `paced`: the same from handlers that give way to the event loop before each item.
- `delay`: from `yield` to the reader at 50 items a second, between two regions with a round trip of 100 ms. This needs
  root (`three_nodes/regions.py`).

Needs `pip install grpcio`; what is missing is left out.
"""

import argparse
import asyncio
import struct
import sys
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from routing_comparison import CALLER, SERVER, process, until_answered
from three_nodes.comparison import SECURITY, Row, compare, parser_of
from three_nodes.hubs import ONE_HUB, TWO_REGIONS, Hubs, Setup
from three_nodes.load import WARM_UP_S
from three_nodes.regions import HOSTS, LOOPBACK, Site, two_regions
from three_nodes.trio import Servers, Unavailable, free_ports

from mpreg_client import Client, tls_context
from mpreg_core.errors import MpregError

ROWS = ("rate", "paced", "delay")
ROUND_TRIP_MS, PAUSE_S, NO_PAUSE = 100.0, 0.02, -1.0
TIME = struct.Struct("d120x")


async def items(asked: bytes) -> AsyncIterator[bytes]:
    """Yield the time for ever, after the pause that is asked for."""
    (pause_s,) = TIME.unpack(asked)
    while True:
        if pause_s != NO_PAUSE:
            await asyncio.sleep(pause_s)
        yield TIME.pack(time.monotonic())


async def start_server(make: Servers, role: str, address: str, site: Site) -> None:
    """Run this file as the server of a make."""
    files = make.credentials.files if make.is_secure else ()
    made = await make.stack.enter_async_context(
        process(*site.prefix, sys.executable, __file__, "--role", role, address, *files)
    )
    if made.stdout is None or not await made.stdout.readline():
        raise RuntimeError(f"the server of {role} has ended")


class MpregStreams(Hubs):
    """One hub, or two regions if there are `sites`."""

    def __init__(self, sites: Mapping[str, Site] | None, *, is_secure: bool) -> None:
        super().__init__(TWO_REGIONS if sites else ONE_HUB, Setup(is_secure), sites)
        self._near = CALLER if sites else ONE_HUB[0].id
        self._far = (SERVER, sites["eu"]) if sites else (self._near, LOOPBACK)

    async def start(self) -> None:
        """Also the server and the caller."""
        await super().start()
        await start_server(self, "mpreg", self.hubs[self._far[0]].address, self._far[1])
        self.stream = partial((await self.stack.enter_async_context(self.client(self._near))).stream, "items")
        await until_answered(lambda: anext(self.stream(TIME.pack(PAUSE_S))), MpregError)


class GrpcStreams(Servers):
    """One server. Items are raw bytes, so no time goes to Protocol Buffers."""

    name, hosts = "grpc.aio", (LOOPBACK.host, *HOSTS.values())

    def __init__(self, sites: Mapping[str, Site] | None, *, is_secure: bool) -> None:
        super().__init__(is_secure=is_secure)
        self._site = sites["eu"] if sites else LOOPBACK

    async def start(self) -> None:
        """Start the server, and connect."""
        if find_spec("grpc") is None:
            raise Unavailable("pip install grpcio")
        import grpc

        address, options = f"{self._site.host}:{free_ports(1)[0]}", [("grpc.enable_http_proxy", 0)]
        await start_server(self, "grpc", address, self._site)
        if self.is_secure:
            ca, cert, key, _ = map(_read, self.credentials.files)
            channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(ca, key, cert), options)
        else:
            channel = grpc.aio.insecure_channel(address, options)
        self.stream = (await self.stack.enter_async_context(channel)).unary_stream("/bench/items")


async def delays_of(make: Any, streams: int, pause_s: float, seconds: float) -> list[float]:
    """Read streams, and return the delay of each item after the warm-up."""
    delays: list[float] = []
    begin_s = time.monotonic() + WARM_UP_S

    async def read() -> None:
        stream = make.stream(TIME.pack(pause_s))
        async for item in stream:
            if (now_s := time.monotonic()) >= begin_s + seconds:
                break
            if now_s >= begin_s:
                delays.append(now_s - TIME.unpack(item)[0])
        if make.is_peer:
            stream.cancel()

    await asyncio.gather(*(read() for _ in range(streams)))
    return delays


async def rate(streams: int, pause_s: float, seconds: float, make: Servers) -> Mapping[str, float]:
    """Measure the rate of so many streams together."""
    return {"items a second": len(await delays_of(make, streams, pause_s, seconds)) / seconds}


async def delay(seconds: float, make: Servers) -> Mapping[str, float]:
    """Measure the delay of the items of one stream."""
    delays = sorted(await delays_of(make, 1, PAUSE_S, seconds))
    return {f"p{rank}, ms": 1000 * delays[len(delays) * rank // 100] for rank in (50, 99)}


def _read(file: str) -> bytes:
    return Path(file).read_bytes()


async def serve(role: str, address: str, *files: str) -> None:
    """Serve `items` until this process is killed."""
    async with AsyncExitStack() as stack:
        if role == "mpreg":
            client = await stack.enter_async_context(Client(address, tls=tls_context(*files) if files else None))
            await client.serve("items", items)
        else:
            server = _grpc_server(address, *files)
            await server.start()
        print("ready")
        await asyncio.Event().wait()


def _grpc_server(address: str, *files: str) -> Any:
    import grpc

    async def handle(asked: bytes, context: object) -> AsyncIterator[bytes]:
        async for item in items(asked):
            yield item

    methods = {"items": grpc.unary_stream_rpc_method_handler(handle)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("bench", methods)])
    if files:
        ca, cert, key, _ = map(_read, files)
        server.add_secure_port(address, grpc.ssl_server_credentials([(key, cert)], ca, require_client_auth=True))
    else:
        server.add_insecure_port(address)
    return server


async def compare_all(options: argparse.Namespace) -> None:
    """Print the tables. gRPC's threads stay in the network namespace of their start, so `delay` runs alone."""
    names = options.rows or ROWS[:2]
    rates: dict[str, Row] = {
        f"{name}, {streams} open": partial(rate, streams, pause_s, options.seconds)
        for name, pause_s in (("rate", NO_PAUSE), ("paced", 0.0))
        for streams in (1, 100)
        if name in names
    }
    with two_regions(0 if rates else ROUND_TRIP_MS) as sites:
        for security in options.security:
            makes = [it(None if rates else sites, is_secure=security == "tls") for it in (GrpcStreams, MpregStreams)]
            title = "one hub" if rates else f"two regions, round trip of {ROUND_TRIP_MS:g} ms"
            rows = rates or {"delay": partial(delay, options.seconds)}
            await compare(f"{title}, {SECURITY[security]}", makes, rows, options)


def main() -> None:
    """Parse, measure, print."""
    parser = parser_of(__doc__, ROWS, 3.0)
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if "delay" in options.rows and len(options.rows) > 1:
        parser.error("the row `delay` needs a run of its own")
    try:
        uvloop.run(serve(*options.role) if options.role else compare_all(options))
    except Unavailable as reason:
        print(f"left out: {reason}")


if __name__ == "__main__":
    main()
