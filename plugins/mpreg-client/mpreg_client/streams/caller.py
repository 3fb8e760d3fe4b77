"""The caller of a stream: opens it, reads its items, and cancels it if the program leaves early."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import nullcontext
from math import inf
from traceback import clear_frames
from typing import Any, Self

import anyio
from msgspec import Struct

from mpreg_client.middleware.chain import MiddlewareChain, OpenOperation
from mpreg_client.parts.caller import NoItemError, OutgoingCall
from mpreg_client.parts.messages import End
from mpreg_client.runtime.call_path import Opening
from mpreg_client.runtime.own_loop import OwnLoop
from mpreg_client.streams.orphans import Reader, watch
from mpreg_client.streams.protocol import STREAM, WINDOW_BYTES
from mpreg_client.values.typed import read_reply
from mpreg_client.wire.call_form import stub_call
from mpreg_client.wire.outcomes import error_of
from mpreg_client.wire.payload import decode_payload
from mpreg_core.api.headers import check_headers
from mpreg_core.api.messages import MessagesApi, Payload, RequestOptions
from mpreg_core.api.state import ANYTHING
from mpreg_core.errors import InvalidInputError, MpregError, RequestTimeoutError
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX


class StreamCall(Struct, frozen=True):
    """The arguments of `Federation.stream`. `routing` has those that choose the instance."""

    service: str
    payload: Payload
    kind: Any
    timeout_s: float | None
    headers: Mapping[str, str] | None
    routing: RequestOptions


def check_nothing_sent(value: object) -> None:
    """Raise `InvalidInputError` for a value that a program sends into a stream, as into a generator."""
    if value is not None:
        raise InvalidInputError(f"expected None, got {value!r:.80}: a stream carries items only to its caller")


class Stream[T](AsyncGenerator[T]):
    """The items of a handler with `yield`, from `Federation.stream`: an async generator, and a context manager.

    An async handler is cancelled by `aclose`, at the end of an `async with`, or when the stream is no longer
    referenced. A synchronous handler then ends at its next `yield`. A cancelled read leaves the stream open.

    Example::

        async def count(up_to: int) -> AsyncIterator[int]:
            for number in range(up_to):
                yield number

        await client.serve("numbers", count)
        async with client.stream("numbers", 1_000_000, item=int) as numbers:
            assert await anext(numbers) == 0
    """

    def __init__(self, caller: MessagesApi, chain: MiddlewareChain, call: StreamCall) -> None:
        self._caller, self._chain, self._call = caller, chain, call
        self._operation: OpenOperation | None = None
        self._source: OutgoingCall | None = None  # it has no reference back, so a drop is noticed
        self._opening: OutgoingCall | None = None  # until an instance has accepted it
        self._stub_call = stub_call.get()
        self._received = 0
        self._reader = Reader()
        self._is_closed = False
        self._own_loop: OwnLoop  # once it has a source
        self._lock = anyio.Lock(fast_acquire=True)

    async def __aenter__(self) -> Self:
        async with self._lock:
            await self._open()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Cancel the handler, and free its slot. The stream yields no more items.

        Example::

            async def count(up_to: int) -> AsyncIterator[int]:
                for number in range(up_to):
                    yield number

            await client.serve("numbers", count)
            numbers = client.stream("numbers", 1_000_000, item=int)
            assert await anext(numbers) == 0
            await numbers.aclose()
        """
        source, self._is_closed = self._source, True
        if self._opening is not None:
            self._opening.close(End())
        self._close()
        if source is not None and self._own_loop.is_current:
            await source.wait_closed()

    async def asend(self, value: None, /) -> T:
        """Return the next item. A handler takes no values.

        :meta private:
        """
        check_nothing_sent(value)
        return await anext(self)

    async def athrow(self, kind: Any, error: Any = None, trace: Any = None, /) -> T:
        """Close the stream, and raise the exception. The handler does not see it.

        :meta private:
        """
        await self.aclose()
        return await super().athrow(kind, error, trace)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        call = self._call
        if self._source is not None:
            self._own_loop.check()
        try:
            if self._source is None or (encoded := self._source.take()) is None:
                encoded = await self._receive()
            if encoded is not None and (source := self._source) is not None:
                self._received, self._reader.is_active = self._received + 1, True
                item: Any = decode_payload(encoded)
                typed: T = (
                    item if call.kind is ANYTHING else read_reply(call.service, item, call.kind, source.where, encoded)
                )
                return typed
        except MpregError as error:
            self._close(error)
            raise
        except BaseException as cancelled:  # a task keeps its traceback, whose frames would keep a dropped stream open
            self._reader.on_cancelled()
            del self
            clear_frames(cancelled.__traceback__)
            raise
        self._close()
        raise StopAsyncIteration

    def _close(self, error: BaseException | None = None) -> None:
        source, self._source = self._source, None
        if source is not None:
            self._reader = Reader()  # which nobody watches
            if isinstance(error, RequestTimeoutError):
                source.close(End(error.code, error.message))
            else:
                source.close(End())
        if self._operation is not None:
            self._operation.end(error)

    __del__ = _close

    async def _open(self) -> None:
        if self._operation is not None or self._is_closed:
            return
        call, routing = self._call, self._call.routing
        self._operation = self._chain.opening(call.service, call.payload, call.headers)
        operation = self._operation.operation
        try:
            opening = Opening(
                call.service,
                call.payload,
                min(call.timeout_s or REQUEST_TIMEOUT_S_MAX, REQUEST_TIMEOUT_S_MAX),
                WINDOW_BYTES,
                routing.get("target"),
                routing.get("idempotent", False),
                routing.get("tags"),
                routing.get("key"),
                {**check_headers(operation.headers if operation else call.headers), STREAM: "1"},
                operation.trace if operation else "",
                routing.get("priority"),
                routing.get("wait_for_ready", False),
            )
            source = self._opening = OutgoingCall(self._caller, opening)
            source.channel.sender.end = End()  # the caller has no items
            with self._stub_call or nullcontext():
                await source.open()
            if self._is_closed:  # by another task
                return
            self._source, self._own_loop = source, OwnLoop()
            self._reader.on_wait()
            watch(self._reader)
            self._check_streams(source)
        except BaseException as error:
            self._close(error)
            self._operation = None  # else the next iteration would end as if there were no items
            raise
        finally:
            self._opening = None

    def _check_streams(self, source: OutgoingCall) -> None:
        """Raise `InvalidInputError` if the call has ended with the reply of a handler without `yield`."""
        if source.reply is not None:
            message = f"{self._call.service} has replied with one payload: call it with `request`, or let it `yield`"
            raise InvalidInputError(message, where=source.reply.served_by, definite=False)

    async def _receive(self) -> bytes | None:
        """Wait for an item, or for the end."""
        if self._source is None:
            await self.__aenter__()
        call, source = self._call, self._source
        if source is None:
            return None
        self._reader.on_wait()
        try:
            item = await source.receive(inf if call.timeout_s is None else call.timeout_s)
        except NoItemError:
            message = f"{call.service} sent no item in {call.timeout_s:g} s; raise `timeout`, or set it to None"
            raise RequestTimeoutError(message, where=source.where, definite=False) from None
        except MpregError as error:
            if not self._received or source.ending is not None:
                raise
            message = f"the stream of {call.service} broke after {self._received} items: {error.message}"
            raise error_of(error.code, message, error.where, delivered=True) from None
        self._check_streams(source)
        return item
