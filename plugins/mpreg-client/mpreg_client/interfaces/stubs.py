"""Stubs: objects with the methods of an interface, each of which calls its service."""

import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Unpack, cast

from mpreg_client.interfaces.methods import Method, default_name, methods_of
from mpreg_client.wire.arguments import check_texts
from mpreg_client.wire.call_form import StubCall
from mpreg_core.api.messages import RequestOptions
from mpreg_core.errors import InvalidInputError, did_you_mean

_NOT_FOR_STREAMS = ("hedge", "trace", "inherit_deadline")


class _Stub:
    """Its calls are async or blocking, as those of its client are. The `hint` explains a missing service."""

    def __init__(
        self,
        client: Any,
        is_async: bool,
        methods: dict[str, Method],
        name: str,
        options: RequestOptions,
        hint: str = "",
    ) -> None:
        for option in options.keys() - (known := RequestOptions.__annotations__.keys()):
            raise InvalidInputError(f"a stub has no option {option!r}{did_you_mean(option, list(known))}")
        self._client, self._methods, self._name, self._options = client, methods, name, options
        self._hint, self._is_async = hint, is_async

    def __repr__(self) -> str:
        return f"<stub of {self._name}>"

    def __dir__(self) -> list[str]:
        return list(self._methods)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("_"):
            raise AttributeError(name)
        if (method := self._methods.get(name)) is None:
            raise AttributeError(f"{self._name} has no method {name!r}{did_you_mean(name, dir(self))}")
        return partial(self._stream if method.is_stream else self._request, f"{self._name}.{name}", method)

    def _request(self, service: str, method: Method, /, *args: Any, **kwargs: Any) -> Any:
        call = StubCall(*method.payload_of(args, kwargs), self._hint)
        send = partial(self._client.request, service, call.payload, reply=method.gives, **self._options)
        if self._is_async:
            return _awaited(call, send)
        with call:
            return send()

    def _stream(self, service: str, method: Method, /, *args: Any, **kwargs: Any) -> Any:
        options = {name: it for name, it in self._options.items() if name not in _NOT_FOR_STREAMS}
        with (call := StubCall(*method.payload_of(args, kwargs), self._hint)):
            return self._client.stream(service, call.payload, item=method.gives, **options)


async def _awaited(call: StubCall, send: Callable[[], Awaitable[Any]]) -> Any:
    with call:
        return await send()


def make_stub(client: object, interface: Any, of: Any, name: str, options: RequestOptions, *, is_async: bool) -> Any:
    """Return the stub of an interface, or of one method `of` it. Raises `InvalidInputError`."""
    check_texts(name=name)
    if of is not None:
        methods = methods_of(of)
        method = next((it for it in methods if getattr(of, it, None) is interface), None)
        if method is None:
            raise InvalidInputError(f"expected a public method of {of!r:.80}, got {interface!r:.80}", where="stub")
        return getattr(_Stub(client, is_async, methods, name or default_name(of), options), method)
    methods = methods_of(interface)
    if not inspect.isfunction(interface):
        return _Stub(client, is_async, methods, name or default_name(interface), options)
    method = interface.__name__
    hint = f" (the stub took this name from {methods[method].where}: if the served interface inherits that method,"
    hint = "" if name else f"{hint} write `stub(Interface.{method}, of=Interface)`)"
    return getattr(_Stub(client, is_async, methods, name or default_name(interface), options, hint), method)


def with_options[S](stub: S, **options: Unpack[RequestOptions]) -> S:
    """Return a copy of a stub with other options, as for one call. `headers` are added to those that it has.

    Any other object is returned as it is, so a test can pass the implementation in place of a stub.

    :param stub: the stub of an interface.
    :param options: those of `request`.
    :returns: the new stub.

    Example::

        class Billing(Protocol):
            async def total(self, *, items: list[int]) -> int: ...

        billing = client.stub(Billing)
        assert await with_options(billing, timeout=2.0).total(items=[1, 2]) == 3
    """
    if isinstance(stub, partial):
        raise InvalidInputError("expected the stub of an interface, got one of its methods; pass the stub itself")
    if not isinstance(stub, _Stub):
        return stub
    if headers := options.get("headers"):
        options["headers"] = {
            name.lower(): it for each in (stub._options.get("headers") or {}, headers) for name, it in each.items()
        }
    return cast("S", _Stub(stub._client, stub._is_async, stub._methods, stub._name, stub._options | options))
