"""A streamed reply, as its caller reads it."""

from collections.abc import AsyncIterator, Awaitable, Callable

from mpreg_core.api.messages import Reply
from mpreg_core.errors import MpregError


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

    def __init__(self, reply: Reply, receive: Callable[[], Awaitable[bytes | None]] | None) -> None:
        self.reply = reply
        self._receive = receive

    @property
    def ended(self) -> bool:
        """True if no more parts will come."""
        return self._receive is None

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        """The next part. Raises the error that the reply ended with."""
        try:
            if self._receive is not None and (part := await self._receive()) is not None:
                return part
        except MpregError:
            self._receive = None
            raise
        self._receive = None
        raise StopAsyncIteration
