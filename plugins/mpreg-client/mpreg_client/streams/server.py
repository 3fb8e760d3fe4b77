"""The server of streams: runs a handler with `yield` for each caller."""

from contextlib import suppress
from typing import Any

import anyio
from msgspec import structs

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.parts.messages import STOP_S
from mpreg_client.parts.server import CallServer, IncomingCall, served_path
from mpreg_client.runtime.signatures import taking_requests
from mpreg_client.runtime.slots import Slots
from mpreg_client.streams.compat.server import PolledStreams
from mpreg_client.streams.producer import Producer
from mpreg_client.streams.protocol import STREAM, encode_item
from mpreg_client.values.marks import keep_marks, marks_of
from mpreg_client.values.typed import RefusedPayloadError
from mpreg_core.api.headers import Headers
from mpreg_core.api.messages import MessagesApi, Payload, Request, Response
from mpreg_core.errors import MpregError


class StreamServer:
    """The streams of one service at one client or node. `open` handles the service, and `follow` the private one."""

    def __init__(
        self,
        server: MessagesApi,
        service: str,
        producer: Producer,
        chain: MiddlewareChain,
        limit: int,
        shared: Slots | None,
        *,
        is_set: bool,
    ) -> None:
        self._server = server
        self._producer = producer
        self.calls = CallServer(service, self._produce, chain, limit, shared, is_set=is_set)
        self._polled = PolledStreams(server, self.calls.parts, producer, chain, self.calls.slots)
        self._on_poll = taking_requests(self._polled.follow)

    async def open(self, request: Request) -> Response:
        """Run the handler. The hub does not count polled streams, so no call waits here for one of those."""
        if STREAM not in request.headers:
            raise RefusedPayloadError(f"{request.service} streams its reply: call it with `stream`, not `request`")
        headers = Headers({name: value for name, value in request.headers.items() if name != STREAM})
        fields: dict[str, Any] = structs.asdict(request) | {"headers": headers}
        untimed = Request(**fields)
        keep_marks(untimed, marks_of(request))
        if (path := served_path()) is None:
            return await self._polled.open(untimed)
        return await self.calls.open(untimed, path, 0.0 if self._polled else request.left_s)

    async def follow(self, request: Request) -> Payload:
        """Handle a later request for a stream."""
        path = served_path()
        return await (self._on_poll(request) if path is None else self.calls.resume(request, path))

    async def _produce(self, request: Request, call: IncomingCall) -> None:
        await self._producer.run(request, lambda item: call.send(encode_item(item)))

    async def retire(self) -> None:
        """Withdraw the private service after the last stream. The service itself has another handler, or none."""
        await anyio.sleep(STOP_S)  # for opening requests that are queued
        await self._polled.wait_idle()
        await self.calls.wait_idle()
        with suppress(MpregError):
            await self._server.stop_serving(self.calls.parts)
