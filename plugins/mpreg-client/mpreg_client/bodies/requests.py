"""The body of a request, as its handler reads it.

A caller stops sending once a reply begins. So if a streamed reply may still read the request's body, the rest of that
is buffered first. It may only if somebody holds a reference to the body. Other replies begin at once.
"""

import weakref
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any

from mpreg_client.bodies.parts import BodyHandler
from mpreg_core.api.messages import Body, Request
from mpreg_core.errors import MpregError


class RequestBody(AsyncGenerator[bytes]):
    """The parts of a `source`. Unlike a generator, it can be dropped unfinished, and it outlasts its source."""

    def __init__(self, source: AsyncGenerator[bytes]) -> None:
        self._source = source
        self._buffered: deque[bytes | MpregError] = deque()

    async def asend(self, value: None) -> bytes:
        if not self._buffered:
            return await self._source.asend(value)
        if isinstance(part := self._buffered.popleft(), MpregError):
            raise part
        return part

    async def athrow(self, *error: Any) -> bytes:
        self._buffered.clear()
        return await self._source.athrow(*error)

    async def aclose(self) -> None:
        self._buffered.clear()
        await self._source.aclose()

    async def buffer(self) -> None:
        """Read the source to its end. Its error is raised when the reader gets there."""
        try:
            async for part in self._source:
                self._buffered.append(part)
        except MpregError as error:
            self._buffered.append(error)


async def run_handler(
    handler: BodyHandler, request: Request, source: AsyncGenerator[bytes]
) -> Body | AsyncIterator[bytes]:
    """Run a handler with the parts of a source, close that, and return the handler's result."""
    async with aclosing(source):
        reference = weakref.ref(body := RequestBody(source))
        result = await handler(request, body)
        del body
        if isinstance(result, AsyncIterator) and (held := reference()) is not None:
            await held.buffer()
        return result
