"""Middleware around the body of a loop over messages or jobs.

An operation begins when the loop gets an item, and ends when it asks for the next one or is left. Python tells an
iterator nothing about an exception in the body, but it tells the `with` block around the loop. So in such a block, the
last operation ends with the block.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Token
from threading import get_ident
from typing import Any, Self, cast

from mpreg_client.middleware.chain import OpenOperation, wrapped
from mpreg_client.middleware.operation import Middleware, Operation
from mpreg_client.runtime.awaiters import current_task
from mpreg_client.values.typed import TypedMessages
from mpreg_core.api.messages import Message
from mpreg_core.api.state import ANYTHING

_UNSET = object()


def receiving(
    messages: AsyncIterator[Message], kind: Any, layers: Sequence[Middleware]
) -> AbstractContextManager[AsyncIterator[Message]]:
    """Wrap the iterator of a subscription, if it has a type or there is any middleware."""
    if kind is not ANYTHING:
        messages = TypedMessages(messages, kind)
    if not layers:
        return nullcontext(messages)
    return Consumer(messages, layers, lambda it: Operation("receive", it.topic, it.payload, dict(it.headers), it))


def working[T](jobs: T, layers: Sequence[Middleware], queue: str) -> T:
    """Wrap the iterator of a worker, if there is any middleware."""
    if not layers:
        return jobs
    return cast("T", Consumer(jobs, layers, lambda it: Operation("work", queue, it.payload, dict(it.headers), it)))


def as_blocking[T](items: Any, wrap: Callable[[Any], T]) -> T:
    """Make a blocking iterator of an async one. Its middleware moves along, to run in the thread of the loop."""
    return cast("T", items.over(wrap(items.items))) if isinstance(items, Consumer) else wrap(items)


class Consumer:
    """An iterator, async or not, whose items pass through middleware. All else is that of `items`."""

    def __init__(self, items: Any, layers: Sequence[Middleware], describe: Callable[[Any], Operation]) -> None:
        self.items = items
        self._layers = layers
        self._describe = describe
        self._owner: object = None  # the task or thread that is in the `with` block
        self._last: OpenOperation | None = None

    def over(self, items: Any) -> Consumer:
        """Return a consumer with the same middleware for another iterator."""
        return Consumer(items, self._layers, self._describe)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.items, name)

    def __iter__(self) -> _Loop:
        return _Loop(self, iter(self.items))

    def __aiter__(self) -> _Loop:
        return _Loop(self, aiter(self.items))

    def __next__(self) -> Any:
        self.begin(item := next(self.items)).end()  # without a loop, there is no body to wrap
        return item

    async def __anext__(self) -> Any:
        self.begin(item := await anext(self.items)).end()
        return item

    def __enter__(self) -> Self:
        self._owner = _worker()
        return self

    async def __aenter__(self) -> Self:
        return self.__enter__()

    def __exit__(self, *error: Any) -> None:
        try:
            self._leave(error[1])
        finally:
            if hasattr(self.items, "__exit__"):
                self.items.__exit__(*error)

    async def __aexit__(self, *error: Any) -> None:
        try:
            self._leave(error[1])
        finally:
            await self.items.__aexit__(*error)

    def _leave(self, error: BaseException | None) -> None:
        self._owner = None
        self._end_last(error)

    def _end_last(self, error: BaseException | None = None) -> None:
        last, self._last = self._last, None
        if last is not None:
            last.end(error)

    def begin(self, item: Any) -> OpenOperation:
        """Begin the operation for an item."""
        if self._last is not None and self._owner == _worker():
            self._end_last()
        return OpenOperation(wrapped(self._layers, self._describe(item)))

    def on_loop_left(self, operation: OpenOperation) -> None:
        """End the operation of a loop that was left by `break`, `return` or an exception, or keep it for the block."""
        if self._owner == _worker():
            self._end_last()
            self._last = operation
        else:
            operation.end()


class _Loop:
    """The iterator of one loop, which drops it when it ends. The body sees the context variables of the middleware."""

    def __init__(self, consumer: Consumer, items: Any) -> None:
        self._consumer = consumer
        self._items = items
        self._open: OpenOperation | None = None
        self._set: list[tuple[Token[Any], object]] = []

    def __iter__(self) -> Self:
        return self

    __aiter__ = __iter__

    def __next__(self) -> Any:
        self._end(OpenOperation.end)
        return self._begin(next(self._items))

    async def __anext__(self) -> Any:
        self._end(OpenOperation.end)
        return self._begin(await anext(self._items))

    def __del__(self) -> None:
        self._end(self._consumer.on_loop_left)

    def _begin(self, item: Any) -> Any:
        self._end(OpenOperation.end)  # of another task that shares this iterator
        self._open = opened = self._consumer.begin(item)
        self._set = [(it.set(value), value) for it, value in opened.context.items() if it.get(_UNSET) is not value]
        return item

    def _end(self, end: Callable[[OpenOperation], None]) -> None:
        opened, self._open = self._open, None
        if opened is not None:
            for token, value in self._set:
                if token.var.get(_UNSET) is value:
                    with suppress(ValueError):  # another task has set it
                        token.var.reset(token)
            end(opened)


def _worker() -> object:
    return current_task() or get_ident()
