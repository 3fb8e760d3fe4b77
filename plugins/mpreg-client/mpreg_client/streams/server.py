"""The server of streams: runs a handler with `yield` for each caller."""

from contextlib import suppress
from typing import Any

import anyio
from msgspec import structs

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.parts.messages import STOP_S
from mpreg_client.parts.server import CallServer, IncomingCall
from mpreg_client.runtime.slots import Slots
from mpreg_client.streams.producer import Producer
from mpreg_client.streams.protocol import STREAM, encode_item
from mpreg_client.values.marks import keep_marks, marks_of
from mpreg_client.values.typed import RefusedPayloadError
from mpreg_core.api.headers import Headers
from mpreg_core.api.messages import MessagesApi, Request, Response
from mpreg_core.errors import MpregError


class StreamServer:
    """The streams of one service at one client or node. `open` handles the service."""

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

    async def open(self, request: Request) -> Response:
        """Run the handler."""
        if STREAM not in request.headers:
            raise RefusedPayloadError(f"{request.service} streams its reply: call it with `stream`, not `request`")
        headers = Headers({name: value for name, value in request.headers.items() if name != STREAM})
        fields: dict[str, Any] = structs.asdict(request) | {"headers": headers}
        untimed = Request(**fields)
        keep_marks(untimed, marks_of(request))
        return await self.calls.open(untimed, request.left_s)

    async def _produce(self, request: Request, call: IncomingCall) -> None:
        await self._producer.run(request, lambda item: call.send(encode_item(item)))

    async def retire(self) -> None:
        """Withdraw the private service after the last stream. The service itself has another handler, or none."""
        await anyio.sleep(STOP_S)  # for opening requests that are queued
        await self.calls.wait_idle()
        with suppress(MpregError):
            await self._server.stop_serving(self.calls.parts)
