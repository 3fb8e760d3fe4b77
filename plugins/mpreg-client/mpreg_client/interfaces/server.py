"""The handlers of an object that implements an interface."""

import dis
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, closing, nullcontext
from typing import Any

from mpreg_client.interfaces.arguments import ArgumentReader
from mpreg_client.interfaces.methods import Method, methods_of, services_of
from mpreg_client.runtime.nesting import handled_request
from mpreg_client.runtime.signatures import is_async, is_streaming
from mpreg_core.api.messages import Request, Response
from mpreg_core.errors import HandlerError, InvalidInputError, did_you_mean
from mpreg_core.signatures import signature_of


def current_request() -> Request:
    """Return the request that a method of an interface runs for: its headers, identity and deadline.

    :returns: the `Request`.
    :raises InvalidInputError: no method that `serve_all` serves is running.

    Example::

        class Tenants:
            async def mine(self) -> str:
                return current_request().headers["tenant"]

        await client.serve_all(Tenants, Tenants())
        assert await client.stub(Tenants, headers={"tenant": "acme"}).mine() == "acme"
    """
    if (request := handled_request.get()) is None:
        message = "expected a call in a method that `serve_all` serves; another handler takes `request: Request`"
        raise InvalidInputError(message, where="current_request")
    return request


def handlers_of(
    interface: Any, implementation: object, name: str, *, is_blocking: bool, strict: bool = True
) -> dict[str, Any]:
    """Return a handler for each service of an interface. Raises `InvalidInputError`."""
    if strict is not True:
        message = "expected True: a server refuses each argument that its method lacks; remove the option"
        raise InvalidInputError(message, where="strict")
    services, methods = services_of(interface, name), methods_of(interface)
    if isinstance(implementation, type):
        raise InvalidInputError(f"expected an object, got the class {implementation.__name__}; make an instance of it")
    return {
        services[each]: _handler(method, _implemented(each, method, implementation, is_blocking), is_blocking)
        for each, method in methods.items()
    }


def _implemented(name: str, method: Method, implementation: object, is_blocking: bool) -> Any:
    """Return the bound method. Raises `InvalidInputError` if each call of it would fail."""
    function, where = getattr(implementation, name, None), f"{type(implementation).__name__}.{name}"
    if not callable(function) or _is_placeholder(function, name, type(implementation)):
        hint = did_you_mean(name, [it for it in dir(implementation) if it != name])
        raise InvalidInputError(f"expected an implementation of {method.where}, got none{hint}", where=where)
    if is_async(function) == is_blocking and (is_blocking or not method.is_stream or is_streaming(function)):
        wanted, other = ("def", "async") if is_blocking else ("async def", "sync")
        raise InvalidInputError(f"expected `{wanted}`; write that, or use the {other} client", where=where)
    if inspect.iscoroutinefunction(function) if method.is_stream else is_streaming(function):
        wanted = "`yield` its items" if method.is_stream else "`return` one reply"
        raise InvalidInputError(f"expected it to {wanted}, as {method.where} declares", where=where)
    try:
        method.apply(signature_of(function, follow_wrapped=False).bind, dict.fromkeys(method.signature.parameters))
    except ValueError:  # its decorator is written in C
        pass
    except TypeError as error:
        raise InvalidInputError(f"expected the parameters of {method.where}: {error}", where=where) from None
    return function


def _is_placeholder(function: Any, name: str, cls: type) -> bool:
    """True for the empty body that a class has inherited from a `Protocol`. It would reply None."""
    owner = next((it for it in cls.__mro__ if name in vars(it)), object)
    if not (inspect.ismethod(function) and any(it.__name__ == "Protocol" for it in owner.__bases__)):
        return False
    code = function.__code__
    is_constant = set(code.co_consts) <= {None, ..., function.__doc__}
    return is_constant and not code.co_names and not any("FAST" in it.opname for it in dis.get_instructions(code))


def _handler(method: Method, function: Callable[..., Any], is_blocking: bool) -> Callable[..., Any]:
    reader = ArgumentReader(method)

    def begin(request: Request) -> Any:
        handled_request.set(request)
        return method.apply(function, reader.read(request))

    def checked(result: Any) -> Any:
        try:
            method.checked(result.payload if type(result) is Response else result, method.gives, "the reply")
        except InvalidInputError as error:
            raise HandlerError(str(error)) from None
        return result

    def reply(request: Request) -> Any:
        return checked(begin(request))

    async def reply_async(request: Request) -> Any:
        return checked(await begin(request))

    def stream(request: Request) -> Iterator[Any]:
        items = begin(request)
        with closing(items) if hasattr(items, "close") else nullcontext():
            yield from map(checked, items)

    async def stream_async(request: Request) -> AsyncIterator[Any]:
        items = begin(request)
        async with aclosing(items) if hasattr(items, "aclose") else nullcontext():
            async for item in items:
                yield checked(item)

    plain, awaited = (stream, stream_async) if method.is_stream else (reply, reply_async)
    return plain if is_blocking else awaited
