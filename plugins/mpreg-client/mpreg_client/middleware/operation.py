"""The interface of middleware."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, Literal

type Kind = Literal["request", "publish", "put", "handle", "receive", "work"]


@dataclass(slots=True, eq=False)
class Operation:
    """The argument of a middleware: one outgoing call, or the handling of one request, message or job.

    :ivar kind: `request`, `publish` or `put` at the sender, and `handle`, `receive` or `work` at the receiver.
    :ivar name: the service, the topic or the queue.
    :ivar payload: the payload. For `put`, it is a tuple of all the payloads.
    :ivar headers: the headers, by lower-case names. At the sender, changes before the `yield` are sent.
    :ivar received: at the receiver, the `Request`, the `Message` or the `Job`.
    :ivar result: after the `yield`: the `Reply` of a request, the published `Message`, or what the handler returned.
    :ivar trace: the W3C `traceparent` of a request, if its caller has given one.

    Example::

        @contextmanager
        def log(operation: Operation) -> Iterator[None]:
            yield
            print(operation.kind, operation.name, operation.result)

        client.add_middleware(log)
    """

    kind: Kind
    name: str
    payload: Any = field(repr=False)
    headers: dict[str, str] = field(repr=False)
    received: Any = field(default=None, repr=False)
    result: Any = field(default=None, repr=False)
    trace: str = ""
    _is_stream: bool = field(default=False, init=False, repr=False)  # or a body; if cancelled, its span has no error


Middleware = Callable[[Operation], AbstractContextManager[object]]
"""A function that returns a context manager for an `Operation`. Write one with `contextlib.contextmanager`."""
