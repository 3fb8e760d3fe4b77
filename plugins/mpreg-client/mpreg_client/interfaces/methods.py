"""The methods of an interface: the name of each one's service, and the payload that carries its arguments."""

import inspect
import re
from collections import abc
from collections.abc import Callable, Iterable, Mapping
from copy import deepcopy
from functools import cached_property, partial
from typing import Any, get_args, get_origin, get_type_hints

import msgspec

from mpreg_client.runtime.signatures import is_streaming
from mpreg_client.values.annotations import (
    SCALARS,
    alternatives,
    bindings_of,
    by_type,
    class_of,
    remedy_for,
    substituted,
)
from mpreg_client.values.changes import change_as
from mpreg_client.values.models import is_field_info
from mpreg_client.values.typed import check_type
from mpreg_client.wire.arguments import check_texts
from mpreg_client.wire.call_form import CallForm, bits, checksum
from mpreg_core.api.messages import Request, Response
from mpreg_core.errors import ChangedValueWarning, InvalidInputError
from mpreg_core.signatures import NOT_DEFINED

_STREAMS = (abc.AsyncIterator, abc.AsyncIterable, abc.AsyncGenerator, abc.Iterator, abc.Generator)
_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


class Method:
    """One method. `takes` is the type of its payload, and `gives` that of its reply or of each item.

    If it `is_bare`, its single positional parameter is the payload itself. Else that is an object of `arguments`.
    """

    def __init__(self, function: Callable[..., Any], bindings: Mapping[Any, Any]) -> None:
        self.where = function.__qualname__.rpartition("<locals>.")[2]
        try:
            hints = get_type_hints(function, include_extras=True)
        except (*NOT_DEFINED, AttributeError, TypeError) as error:
            message = f"expected types that can be read now: {error}; {remedy_for(error)}"
            raise InvalidInputError(message, where=self.where) from None
        kinds = {name: substituted(it, bindings) for name, it in hints.items()}
        parameters = list(inspect.signature(function).parameters.values())[1:]
        self.signature = inspect.Signature([it.replace(annotation=kinds.get(it.name, Any)) for it in parameters])
        self._parameters = list(self.signature.parameters.values())
        self.is_bare = len(parameters) == 1 and parameters[0].kind is not inspect.Parameter.KEYWORD_ONLY
        self._name = function.__name__
        self._check_parameters()
        self.takes = self._parameters[0].annotation if self.is_bare else self.arguments if parameters else Any
        self._parameter = checksum(parameters[0].name) if self.is_bare else b""
        gives = kinds.get("return", Any)
        self.is_stream = _is_stream(class_of(gives)) or is_streaming(function)
        self.gives = (*get_args(gives), Any)[0] if self.is_stream else Any if gives is Response else gives
        try:
            check_type(self.takes)
            check_type(self.gives)
        except InvalidInputError as error:
            raise InvalidInputError(error.message, where=self.where) from None

    def _check_parameters(self) -> None:
        for it in self._parameters:
            if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD):
                raise InvalidInputError(f"expected named parameters, got {it}; take a list or a dict", where=self.where)
            if is_field_info(it.default):
                message = f"expected a plain default for {it.name!r}, got a `Field`; put that into `Annotated`"
                raise InvalidInputError(message, where=self.where)
            if Request in alternatives(it.annotation):
                message = (
                    f"expected only the caller's arguments, got a Request as {it.name!r}; call `current_request()`"
                )
                raise InvalidInputError(message, where=self.where)

    @cached_property
    def arguments(self) -> Any:
        """The record with a field for each parameter."""
        fields: list[Any] = [
            (it.name, it.annotation)
            if it.default is it.empty
            else (it.name, it.annotation, msgspec.field(default_factory=partial(deepcopy, it.default)))
            for it in self._parameters
        ]
        return msgspec.defstruct(self._name, fields, kw_only=True)

    def payload_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, bytes]:
        """Return the payload of a call, and its encoded `CallForm`. Raises `InvalidInputError`."""
        if self.is_bare and len(args) == 1 and not kwargs:
            return self.checked(args[0], self.takes, self._parameters[0].name), self._form_of(args)
        try:
            bound = self.signature.bind(*args, **kwargs)
        except TypeError as error:
            raise InvalidInputError(f"{self.where}{self.signature}: {error}") from None
        bound.apply_defaults()
        if self.is_bare:
            return self.payload_of(bound.args, {})
        payload = self.checked(self.takes(**bound.arguments), self.takes, "arguments") if self._parameters else {}
        return payload, self._form_of(bound.arguments.values())

    def _form_of(self, values: Iterable[Any]) -> bytes:
        chosen = [
            not (value is it.default or (type(value) is type(it.default) in SCALARS and value == it.default))
            for value, it in zip(values, self._parameters, strict=True)
            if value is not msgspec.UNSET  # it has no member
        ]
        return CallForm(self._parameter, bits(chosen)).encode()

    def apply(self, function: Callable[..., Any], arguments: dict[str, Any]) -> Any:
        """Call a function with an argument for each parameter: by its name only if it is keyword-only."""
        positional = [arguments.pop(it.name) for it in self._parameters if it.kind is not it.KEYWORD_ONLY]
        return function(*positional, **arguments)

    def checked(self, value: Any, kind: Any, name: str) -> Any:
        """Return a value. Raises `InvalidInputError` if the other side would read it as another."""
        if change := change_as(value, kind, name):
            raise ChangedValueWarning(change, where=self.where)
        return value


def _is_stream(cls: Any) -> bool:
    """True for an abstract iterator, and for a generator such as the `Stream` of either client."""
    return cls in _STREAMS or (isinstance(cls, type) and issubclass(cls, abc.AsyncGenerator | abc.Generator))


def services_of(interface: Any, name: str) -> dict[str, str]:
    """Return the service of each method. Raises `InvalidInputError`."""
    check_texts(name=name)
    return {it: f"{name or default_name(interface)}.{it}" for it in methods_of(interface)}


@by_type
def methods_of(interface: Any) -> dict[str, Method]:
    """Return the public methods of a class, or the one that is given, by name. Raises `InvalidInputError`."""
    if inspect.isfunction(interface) and _owner(interface):
        return {interface.__name__: Method(interface, {})}
    cls = get_origin(interface) or interface
    if not isinstance(cls, type):
        raise InvalidInputError(f"expected a Protocol or a class as the interface, got {interface!r:.80}")
    members = {name: (it, base) for base in reversed(cls.__mro__) for name, it in vars(base).items()}
    bindings = bindings_of(interface)
    found = {
        name: Method(it, bindings.get(base, {}))
        for name, (it, base) in members.items()
        if not (name.startswith("_") or isinstance(it, staticmethod | classmethod))
        and inspect.isfunction(inspect.unwrap(it))
    }
    if not found:
        raise InvalidInputError(f"expected an interface with public methods, got {cls.__name__}, which has none")
    return found


@by_type
def default_name(interface: Any) -> str:
    """Return `order_book` for the class `OrderBook`, and for each of its methods."""
    name = _owner(interface) if inspect.isfunction(interface) else class_of(interface).__name__
    return _WORD_BOUNDARY.sub("_", name).lower()


def _owner(method: Callable[..., Any]) -> str:
    return method.__qualname__.rpartition("<locals>.")[2].rpartition(".")[0].rpartition(".")[2]
