"""Both ends of a proxied connection. They parse with h11, so they share no code with the gateway."""

from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field

import anyio
import h11

BROKEN = (anyio.BrokenResourceError, anyio.EndOfStream, anyio.ClosedResourceError, h11.RemoteProtocolError, OSError)


@dataclass
class Message:
    """A request or a response. `interim` has the statuses of 1xx before it."""

    head: object
    body: bytes = b""
    trailers: list = field(default_factory=list)
    interim: list = field(default_factory=list)

    @property
    def status(self):
        return self.head.status_code

    @property
    def fields(self):
        return self.head.headers.raw_items()

    def values(self, name):
        return [value.decode() for key, value in self.head.headers if key == name.encode()]


class Peer:
    """One end of a connection. It sends raw bytes, and reads each message with a new parser."""

    def __init__(self, stream, role):
        self.stream, self._role, self._parser = stream, role, None
        self.send = stream.send

    async def _event(self):
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            try:
                self._parser.receive_data(await self.stream.receive())
            except anyio.EndOfStream:
                self._parser.receive_data(b"")
        if isinstance(event, h11.ConnectionClosed):
            raise anyio.EndOfStream
        return event

    @property
    def rest(self):
        return self._parser.trailing_data[0] if self._parser else b""

    async def head(self, method="GET", upgrade=()):
        """Read the next head. A client names the method of its request."""
        rest, self._parser = self.rest, h11.Connection(self._role, max_incomplete_event_size=1 << 20)
        if self._role is h11.CLIENT:
            self._parser.send(h11.Request(method=method, target="/", headers=[("host", "x"), *upgrade]))
        if rest:
            self._parser.receive_data(rest)
        return Message(await self._event())

    async def part(self):
        return bytes((await self._event()).data)

    async def finish(self, message):
        """Read the rest of a message."""
        while isinstance(message.head, h11.InformationalResponse):
            message.interim.append(message.status)
            message.head = await self._event()
        while isinstance(event := await self._event(), h11.Data):
            message.body += event.data
        message.trailers = event.headers.raw_items()
        return message

    async def read(self, method="GET"):
        return await self.finish(await self.head(method))

    async def ask(self, service="web", method="GET", target="/", fields="", body=b""):
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        await self.send(f"{method} {target} HTTP/1.1\r\nHost: {service}.service.mpreg\r\n{fields}{length}\r\n".encode())
        if body:
            await self.send(body)
        return await self.read(method)

    async def is_closed(self):
        """Wait until the other end closes or sends more."""
        try:
            return not (self.rest or await self.stream.receive())
        except BROKEN:
            return True


def response(status=200, body=b"", fields=""):
    return f"HTTP/1.1 {status} X\r\n{fields}Content-Length: {len(body)}\r\n\r\n".encode() + body


class Application:
    """A server. `handle(peer, request)` gets each head; by default, it responds with `status` and its name."""

    def __init__(self, name):
        self.name, self.url, self.status = name, "", 200
        self.requests, self.connections, self.open = [], 0, 0
        self.scope, self.threads = anyio.CancelScope(), nullcontext()

    async def handle(self, peer, request):
        await peer.finish(request)
        await peer.send(response(self.status, self.name.encode()))

    async def on_connection(self, stream):
        self.connections += 1
        self.open += 1
        if hasattr(stream, "_transport"):  # on asyncio, an accepted stream reads without a bound until it has to wait
            stream._transport.pause_reading()
        peer = Peer(stream, h11.SERVER)
        try:
            async with self.threads:
                with suppress(*BROKEN):
                    while True:
                        request = await peer.head()
                        self.requests.append(request)
                        if await self.handle(peer, request) == "close":
                            break
        finally:
            self.open -= 1
            await anyio.aclose_forcefully(stream)

    async def run(self, wrap=None, *, task_status):
        """Serve until `scope` is cancelled."""
        async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener:
            port = listener.extra(anyio.abc.SocketAttribute.local_port)
            self.url = f"http{'s' if wrap else ''}://127.0.0.1:{port}"
            task_status.started(self)
            with self.scope:
                await (wrap(listener) if wrap else listener).serve(self.on_connection)
        self.url = ""


@asynccontextmanager
async def connected(port):
    async with await anyio.connect_tcp("127.0.0.1", port) as stream:
        yield Peer(stream, h11.CLIENT)
