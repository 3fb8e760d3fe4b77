"""The body of a request, as its handler reads it.

A caller stops sending once a reply begins. So if a streamed reply is a generator over the request's body, the rest of
that is buffered first. Other replies begin at once, and get an error if they read what was never received.
"""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from types import AsyncGeneratorType
from typing import Any

from mpreg_client.bodies.parts import BodyHandler
from mpreg_core.api.messages import Body, Request
from mpreg_core.errors import HandlerError, MpregError


class RequestBody(AsyncGenerator[bytes]):
    """The parts of a `source`. Unlike a generator, it can be dropped unfinished, and it outlasts its source."""

    def __init__(self, source: AsyncGenerator[bytes]) -> None:
        self._source = source
        self._buffered: deque[bytes | MpregError] = deque()
        self._has_ended = False

    async def asend(self, value: None) -> bytes:
        if not self._buffered:
            try:
                return await self._source.asend(value)
            except StopAsyncIteration:
                self._has_ended = True
                raise
        if isinstance(part := self._buffered.popleft(), MpregError):
            raise part
        return part

    async def athrow(self, *error: Any) -> bytes:
        self._buffered.clear()
        return await self._source.athrow(*error)

    async def aclose(self) -> None:
        self._buffered.clear()
        self._has_ended = True
        await self._source.aclose()

    def cut_off(self) -> None:
        """Make the next read fail, unless the body has ended."""
        if not self._has_ended:
            advice = "read it before the handler returns, or pass it to the generator of the reply as an argument"
            self._buffered.append(HandlerError(f"the request's body was read after its reply had begun: {advice}"))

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
        body = RequestBody(source)
        result = await handler(request, body)
        if _iterates(result, body, set()):
            await body.buffer()
        else:
            body.cut_off()
        return result


def _iterates(reply: object, body: RequestBody, seen: set[int]) -> bool:
    """Return True if a reply is the body, or a generator that has such a reply in a variable."""
    if not isinstance(reply, AsyncGeneratorType) or reply.ag_frame is None or id(reply) in seen:
        return reply is body
    seen.add(id(reply))
    return any(_iterates(it, body, seen) for it in reply.ag_frame.f_locals.values())
