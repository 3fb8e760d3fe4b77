"""A streamed reply, as its caller reads it."""

from collections.abc import AsyncIterator, Awaitable, Callable

from mpreg_client.runtime.own_loop import OwnLoop
from mpreg_core.api.messages import Reply
from mpreg_core.errors import MpregError

type Receive = Callable[[], Awaitable[bytes | None]]
"""Returns the next part, or None at the end."""


class ReplyBody:
    """A streamed reply, from `reply_body`: an async iterator over its parts, in order.

    :ivar reply: the `Reply`. If the handler returned a plain payload, it is here, and there are no parts.

    Example::

        async def missing(request: Request, parts: AsyncIterator[bytes]) -> str:
            return "no such file"

        async with serving_body(client, "files.get", missing), reply_body(client, "files.get") as body:
            assert [part async for part in body] == []
            assert body.ended and body.reply.payload == "no such file"
    """

    def __init__(self, reply: Reply, receive: Receive | None) -> None:
        self.reply, self._receive, self._own_loop = reply, receive, OwnLoop()

    @property
    def ended(self) -> bool:
        """True if no more parts will come."""
        return self._receive is None

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        """The next part. Raises the error that the reply ended with."""
        if self._receive is not None:
            self._own_loop.check()
        try:
            if self._receive is not None and (part := await self._receive()) is not None:
                return part
        except MpregError:
            self._receive = None
            raise
        self._receive = None
        raise StopAsyncIteration
