"""From a program's function to the handler that a client or a node runs: types, middleware and streams."""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.shared_limit import LimitTable
from mpreg_client.runtime.signatures import check_handler, is_streaming, taking_requests
from mpreg_client.runtime.slots import Slots
from mpreg_client.streams.producer import Emit, Producer
from mpreg_core.api.messages import Handler, MessagesApi, Request
from mpreg_core.names import BODY

if TYPE_CHECKING:
    from mpreg_client.streams.server import StreamServer

PATHS_PER_STREAM = 4
"""Most requests that resume one stream at once. Its former paths may not have ended yet."""


def adapt(function: Callable[..., Any]) -> Handler | Producer:
    """Make an async function, perhaps with `yield`, take a `Request`. Raises `InvalidInputError`."""
    check_handler(function)
    call = taking_requests(function)

    async def produce(request: Request, emit: Emit) -> None:
        async with aclosing(call(request)) as items:
            async for item in items:
                if not await emit(item):
                    break

    return Producer(produce) if is_streaming(function) else call


class HandlerFactory:
    """Makes the handlers of one client or node, and keeps the private service of each one that streams."""

    def __init__(self, server: MessagesApi, chain: MiddlewareChain) -> None:
        self._server = server
        self._chain = chain
        self.limits = LimitTable()
        self._streams: dict[str, StreamServer] = {}
        self._all: WeakSet[StreamServer] = WeakSet()  # also the retired ones

    @asynccontextmanager
    async def serving(
        self, service: str, given: Handler | Producer, limit: int, shared: Slots | None, *, is_set: bool
    ) -> AsyncIterator[tuple[Handler, Slots | None]]:
        """Yield the handler to register for a service. It replaces an earlier one, unless the block raises.

        `limit` is the most open streams. It `is_set` if the program has asked for it. The `shared` slots come with
        the handler, unless it opens streams or bodies: those outlast their requests, so their server takes the slots.
        """
        if not isinstance(given, Producer):
            yield self._chain.around(given), None if service.startswith(BODY) else shared
            self.retire(service)
            return
        from mpreg_client.streams.server import StreamServer  # most programs need none

        streams = StreamServer(self._server, service, given, self._chain, limit, shared, is_set=is_set)
        self._all.add(streams)
        await self._server.serve(streams.calls.parts, streams.calls.resume, concurrency=PATHS_PER_STREAM * limit)
        try:
            yield streams.open, None
        except BaseException:
            spawn_detached(streams.retire)
            raise
        self.retire(service)
        self._streams[service] = streams

    def retire(self, service: str) -> None:
        """Note that a service gets no new requests. Its open streams go on."""
        if service in self._streams:
            spawn_detached(self._streams.pop(service).retire)

    async def close(self) -> None:
        """Abort the open streams. Else they would wait for the client's next connection."""
        for streams in sorted(self._all, key=lambda it: it.calls.parts):
            await streams.calls.close()

    def reopen(self) -> None:
        """Take streams again. A client that an exception has closed keeps its services for the next `async with`."""
        for streams in self._all:
            streams.calls.is_closed = False
