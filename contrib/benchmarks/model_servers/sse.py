"""Server-sent events, as thin as a server and a client can be: they share the machine with what they measure."""

import asyncio
import json
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, closing, suppress
from typing import Any

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
DONE = b"data: [DONE]\n"
CODES = {"429": "overloaded", "503": "overloaded", "504": "timeout", "": "closed"}


class HttpError(Exception):
    """A response that failed. `code` is mpreg's word for it, or else its status."""

    def __init__(self, status: str) -> None:
        self.code = CODES.get(status, status)


async def serve(events: Callable[[Any], AsyncGenerator[Any]]) -> asyncio.Server:
    """Serve `events(payload)` on a free port. As in FastAPI, the head goes first, and a disconnect cancels."""

    async def respond(payload: Any, writer: asyncio.StreamWriter) -> None:
        writer.write(HEAD)
        async with aclosing(events(payload)) as items:
            async for item in items:
                writer.write(chunk(f"data: {json.dumps(item)}\n\n".encode()))
        writer.write(chunk(DONE + b"\n") + chunk(b""))
        writer.close()

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError), closing(writer):
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            body = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
            response = asyncio.create_task(respond(json.loads(body), writer))
            try:
                await reader.read(1)
            finally:
                response.cancel()

    return await asyncio.start_server(connection, "127.0.0.1", 0)


def chunk(data: bytes) -> bytes:
    """Return one chunk of a body. An empty one ends it."""
    return b"%x\r\n%s\r\n" % (len(data), data)


async def post(port: int, service: str, payload: Any, priority: int) -> AsyncGenerator[Any]:
    """POST to a proxy, and yield the events of the response. Raises `HttpError`, `OSError`."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        body = json.dumps(payload)
        head = ["POST / HTTP/1.1", f"Host: {service}.service.mpreg", f"Content-Length: {len(body)}"]
        head += [f"X-Mpreg-Priority: {priority}"] if priority else []
        writer.write("\r\n".join((*head, "", body)).encode())
        if (status := (await reader.readline())[9:12].decode()) != "200":
            raise HttpError(status)
        while (line := await reader.readline()) != DONE:
            if not line:
                raise HttpError("cut")
            if line.startswith(b"data: "):
                yield json.loads(line.removeprefix(b"data: "))
