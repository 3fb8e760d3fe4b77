"""The same work for mpreg and for its peers. `region` is where the service runs."""

import asyncio
import os
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from typing import Any

from three_nodes import http

from mpreg_client import Client, request_body, serving_body

CHUNK = os.urandom(1 << 16)
TOKENS_A_SECOND, TOKEN_BYTES = 50, 20
PATIENCE_S = 60


async def tokens(count: int) -> AsyncIterator[str]:
    """Yield the time at which each item is due, so that a stalled producer adds to its age. All share the clock."""
    began_s = time.monotonic()
    for number in range(count):
        due_s = began_s + number / TOKENS_A_SECOND
        await asyncio.sleep(due_s - time.monotonic())
        yield f"{due_s:{TOKEN_BYTES}f}"


async def chunks(count: int) -> AsyncIterator[bytes]:
    """Yield large items as fast as they are taken."""
    for _ in range(count):
        yield CHUNK


class MpregClient:
    """The Python client, at the hub of its own region."""

    def __init__(self, client: Client, region: str) -> None:
        self.client, self._region = client, region

    async def serve(self) -> None:
        """Serve until cancelled."""

        async def echo(request: object) -> int:
            return 0

        async def sink(request: object, body: AsyncIterator[bytes]) -> int:
            return sum([len(part) async for part in body])

        async with serving_body(self.client, f"sink-{self._region}", sink):
            for handler in (tokens, chunks, echo):
                await self.client.serve(f"{handler.__name__}-{self._region}", handler)
            await asyncio.Future()

    async def echo(self) -> None:
        """Send a small request."""
        await self.client.request(f"echo-{self._region}", 0)

    async def upload(self, count: int) -> None:
        """Send a body of `count` chunks."""
        await request_body(self.client, f"sink-{self._region}", chunks(count))

    def stream(self, kind: str, count: int) -> AsyncIterator[Any]:
        """Read `tokens` or `chunks`."""
        return self.client.stream(f"{kind}-{self._region}", count)

    async def write(self, key: str, value: str) -> None:
        """Write a linearizable key."""
        await self.client.state.put(key, value, consistency="linearizable")

    async def read(self, key: str) -> None:
        """Read a linearizable key."""
        await self.client.state.get(key, consistency="linearizable")

    def lock(self, name: str) -> AbstractAsyncContextManager[object]:
        """Return a lock."""
        return self.client.lock(name)


class HttpClient:
    """HTTP/1.1 with keep-alive, and a connection for each open request."""

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def serve(self) -> None:
        """Serve `/KIND/COUNT` at the address until cancelled."""
        await (await asyncio.start_server(_respond, *self._address)).serve_forever()

    async def echo(self) -> None:
        """Send a small request."""
        await self.upload(0)

    async def upload(self, count: int) -> None:
        """Send a body of `count` chunks."""
        async for _ in self.stream("sink", count):
            pass

    async def stream(self, kind: str, count: int) -> AsyncIterator[bytes]:
        """Read `tokens` or `chunks`, or send chunks to `sink`."""
        reader, writer = link = self._idle.pop() if self._idle else await asyncio.open_connection(*self._address)
        sent = count if kind == "sink" else 0
        writer.write(
            f"POST /{kind}/{count} HTTP/1.1\r\nhost: a\r\ncontent-length: {sent * len(CHUNK)}\r\n\r\n".encode()
        )
        for _ in range(sent):
            writer.write(CHUNK)
            await writer.drain()
        if not (head := await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200"):
            raise ConnectionError(f"expected the status 200, got {head!r:.60}")
        for _ in range(count - sent):
            yield await reader.readexactly(_ITEM_BYTES[kind])
        self._idle.append(link)


_ITEM_BYTES = {"tokens": TOKEN_BYTES, "chunks": len(CHUNK), "sink": 0}


async def _respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, EOFError):
        while True:
            _, kind, number = (await reader.readuntil(b"\r\n\r\n")).decode().split()[1].split("/")
            count = int(number)
            for _ in range(count if kind == "sink" else 0):
                await reader.readexactly(len(CHUNK))
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % (count * _ITEM_BYTES[kind]))
            if kind != "sink":
                async for item in chunks(count) if kind == "chunks" else (it.encode() async for it in tokens(count)):
                    writer.write(item)
                    await writer.drain()


class EtcdClient:
    """etcd's HTTP gateway. One lease serves all locks, as a session of its Go library does."""

    def __init__(self, host: str, port: int) -> None:
        self._http, self._lease = http.Client(port, host), ""

    async def _post(self, path: str, **body: object) -> Any:
        status, response = await self._http.ask("POST", f"/v3/{path}", body)
        if status != 200:
            raise ConnectionError(f"expected the status 200 for {path}, got {status}: {response}")
        return response

    async def write(self, key: str, value: str) -> None:
        """Write a key."""
        await self._post("kv/put", key=_coded(key), value=_coded(value))

    async def read(self, key: str) -> None:
        """Read a key. That is linearizable by default."""
        await self._post("kv/range", key=_coded(key))

    @asynccontextmanager
    async def lock(self, name: str) -> AsyncIterator[None]:
        """Hold a lock."""
        self._lease = self._lease or (await self._post("lease/grant", TTL=PATIENCE_S))["ID"]
        held = await self._post("lock/lock", name=_coded(name), lease=self._lease)
        yield
        await self._post("lock/unlock", key=held["key"])


def _coded(text: str) -> str:
    return b64encode(text.encode()).decode()
