"""Middleware: context managers around a program's outgoing calls and its handlers. Tracing is one of them."""

import inspect
import sys
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any

from mpreg_client.middleware.operation import Kind, Middleware, Operation
from mpreg_core.api.headers import check_headers
from mpreg_core.api.messages import Handler, Payload, Request
from mpreg_core.errors import InvalidInputError
from mpreg_core.names import BODY, INTERNAL, PARTS

SDK = "opentelemetry.sdk.trace"

bypass = ContextVar("bypass", default=False)
"""True in tasks whose calls are not the program's own, such as those of an embedded node's HTTP API."""


_NOTHING = nullcontext()
_ADVICE = "write a plain `def` with one `yield`, and decorate it with `contextlib.contextmanager`"


class MiddlewareChain:
    """The middleware of one client or node."""

    def __init__(self) -> None:
        self._added: tuple[Middleware, ...] = ()

    def add(self, middleware: Middleware) -> None:
        """Add a middleware inside of the earlier ones. Raises `InvalidInputError`."""
        inner = inspect.unwrap(middleware)
        is_async = inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner)
        if is_async or inspect.isgeneratorfunction(middleware) or not callable(middleware):
            raise InvalidInputError(f"expected a function that returns a context manager, got {inner!r:.80}: {_ADVICE}")
        self._added += (middleware,)

    def layers(self, service: str = "") -> Sequence[Middleware]:
        """Return all that wraps an operation now, the outermost first. mpreg's own requests have nothing."""
        has_sdk = SDK in sys.modules
        if not (self._added or has_sdk) or bypass.get() or str(service).startswith((INTERNAL, PARTS)):
            return ()
        if not has_sdk:
            return self._added
        from mpreg_client.middleware.spans import traced  # imported by the programs that have OpenTelemetry

        return traced(self._added)

    def sending(
        self, kind: Kind, name: str, payload: Any, headers: Mapping[str, str] | None, trace: str = ""
    ) -> AbstractContextManager[Operation | None]:
        """Wrap an outgoing call. The context yields None if there is no middleware."""
        if not (self._added or SDK in sys.modules) or not (layers := self.layers(name if kind == "request" else "")):
            return _NOTHING
        name = str(name).removeprefix(BODY) if kind == "request" else name
        return wrapped(layers, Operation(kind, name, payload, check_headers(headers), trace=trace))

    def around(self, handler: Handler) -> Handler:
        """Wrap a handler that takes a `Request`. Middleware that is added later applies too."""

        async def intercept(layers: Sequence[Middleware], request: Request) -> Payload:
            with handling(layers, request) as operation:
                operation.result = result = await handler(request)
            return result

        def handle(request: Request) -> Awaitable[Payload]:
            if (self._added or SDK in sys.modules) and (layers := self.layers(request.service)):
                return intercept(layers, request)
            return handler(request)

        return handle

    def opening(self, service: str, payload: Any, headers: Mapping[str, str] | None) -> OpenOperation:
        """Begin the operation of an outgoing stream."""
        opened = OpenOperation(self.sending("request", service, payload, headers))
        if opened.operation is not None:
            opened.operation._is_stream = True
        return opened


def middleware_of(owner: object) -> MiddlewareChain:
    """Return the middleware of a client or node. Any other `MessagesApi` has only tracing."""
    return getattr(owner, "_middleware", None) or MiddlewareChain()


def handling(layers: Sequence[Middleware], request: Request) -> AbstractContextManager[Operation]:
    """Wrap the call of a handler."""
    name = request.service.removeprefix(BODY)
    operation = Operation("handle", name, request.payload, dict(request.headers), request, trace=request.trace)
    return wrapped(layers, operation)


@contextmanager
def wrapped(layers: Sequence[Middleware], operation: Operation) -> Iterator[Operation]:
    """Enter each layer. One may replace an error, but not suppress it: the operation would have no result."""
    with ExitStack() as stack:
        for layer in layers:
            context = layer(operation)
            if not isinstance(context, AbstractContextManager):
                raise InvalidInputError(f"expected a context manager of {layer!r:.80}, got {context!r:.80}: {_ADVICE}")
            context.__enter__()
            stack.push(partial(_leave, context))
        yield operation


def _leave(context: AbstractContextManager[object], *error: Any) -> None:
    context.__exit__(*error)


class OpenOperation:
    """An operation that no `with` block encloses. It has a `context` of its own, so any task or thread may end it."""

    def __init__(self, wrapper: AbstractContextManager[Operation | None]) -> None:
        self.context = copy_context()
        self.operation = self.context.run(wrapper.__enter__)
        self._wrapper = wrapper

    def end(self, error: BaseException | None = None) -> None:
        """Leave the middleware. A second call does nothing."""
        wrapper, self._wrapper = self._wrapper, _NOTHING
        if error is None:
            self.context.run(wrapper.__exit__, None, None, None)
        else:
            self.context.run(wrapper.__exit__, type(error), error, error.__traceback__)
