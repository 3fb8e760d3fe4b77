"""A `ServiceError` on the wire. Its class is found among those that the program has defined, and is never imported.

It has the form of an application's 422, which hubs of 0.3.0 neither retry nor count as a failure.
"""

import dataclasses
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, get_type_hints

import msgspec

from mpreg_client.values.annotations import by_type
from mpreg_client.values.decoding import read
from mpreg_client.values.marks import change_in
from mpreg_client.wire.error_details import ErrorDetails
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_core.errors import SERVICE_ERROR_ATTRIBUTES, HandlerError, InvalidInputError, ServiceError
from mpreg_core.limits import ERROR_FIELDS_BYTES_MAX

_RECEIVED = "_received"
"""The attribute that keeps the details of a received error. If a handler raises it again, they go on whole."""


def details_for(error: ServiceError) -> ErrorDetails:
    """Return the details that carry an error. Raises `InvalidInputError` if its fields would not arrive equal."""
    if isinstance(received := vars(error).get(_RECEIVED), ErrorDetails):
        return received
    for name in sorted(SERVICE_ERROR_ATTRIBUTES & vars(error).keys() - {"where", "error_name"}):
        raise InvalidInputError(f"each error of mpreg has the attribute {name!r}; rename the field")
    cls = type(error)
    names = tuple(it for it in {**_declared(cls), **vars(error)} if _is_field(it, cls) and hasattr(error, it))
    body = encode_payload(_record((cls, names))(*(getattr(error, it) for it in names)))
    if change := change_in(body):
        raise InvalidInputError(str(change))
    if len(body) > ERROR_FIELDS_BYTES_MAX:
        raise InvalidInputError(
            f"expected at most {ERROR_FIELDS_BYTES_MAX} bytes, got {len(body)}; return them instead"
        )
    classes = tuple((it.__module__, it.__name__) for it in cls.__mro__ if issubclass(it, ServiceError))
    return ErrorDetails(was_retried=True, status=ServiceError.status, body=body, classes=classes)


def service_error(details: ErrorDetails, message: str, where: str) -> ServiceError:
    """Return the error that some details carry, as the first of its classes that this program has and that fits."""
    body: Any = None
    with suppress(HandlerError):  # the error stands without a malformed body
        body = decode_payload(details.body)
    cls, fields = next(_fitting(details, body), (ServiceError, {}))
    error = ServiceError.__new__(cls, message)  # as pickle does; only the handler knows how to call `__init__`
    known = {"message": message, "where": where, "body": body, "error_name": details.classes[0][1], _RECEIVED: details}
    for name, value in (known | fields).items():
        object.__setattr__(error, name, value)
    return error


def _fitting(details: ErrorDetails, body: Any) -> Iterator[tuple[type[ServiceError], dict[str, Any]]]:
    """A class of another module counts if no third one has its name: a program may have a copy, or be `__main__`."""
    defined = ServiceError.__subclasses__() if type(body) is dict else []
    for it in defined:
        defined += it.__subclasses__()
    for module, name in details.classes:
        by_module = {it.__module__: it for it in defined if it.__name__ == name}
        if cls := by_module.get(module) or (len(by_module) == 1 and by_module.popitem()[1]):
            with suppress(ValueError, TypeError):  # another version of the class
                yield cls, _read_fields(cls, body, details.body)


def _read_fields(cls: type[ServiceError], body: dict[str, Any], encoded: bytes) -> dict[str, Any]:
    kinds = _kinds(cls)
    names = tuple(it for it in kinds if it in body and _is_field(it, cls))
    fields = msgspec.structs.asdict(read(body, _record((cls, names)), encoded))
    for name, field in _declared(cls).items():
        if name not in fields and _is_field(name, cls):
            if field.default is field.default_factory:  # both are missing
                raise ValueError(f"{name} is missing")
            fields[name] = field.default_factory() if field.default is dataclasses.MISSING else field.default
    return {name: it for name, it in body.items() if _is_field(name, cls)} | fields


def _is_computed(name: str, cls: type) -> bool:
    """True for a method or a property."""
    return callable(it := getattr(cls, name, None)) or isinstance(it, property)


def _is_field(name: str, cls: type) -> bool:
    if name == "message":
        return name in _declared(cls)
    return not (name.startswith("_") or name in SERVICE_ERROR_ATTRIBUTES or _is_computed(name, cls))


def _declared(cls: type) -> dict[str, Any]:
    return {it.name: it for it in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else {}


@by_type
def _kinds(cls: Any) -> dict[str, Any]:
    """Return the declared type of each field. One that cannot be resolved stays JSON."""
    kinds: dict[str, Any] = dict.fromkeys(_declared(cls), Any)
    for it in (*(base.__init__ for base in reversed(cls.__mro__)), cls):
        with suppress(NameError, AttributeError, TypeError):
            kinds |= get_type_hints(it, include_extras=True)
    return kinds


@by_type
def _record(key: tuple[type, tuple[str, ...]]) -> Any:
    """Return a Struct with some fields of an error's class."""
    cls, names = key
    return msgspec.defstruct(cls.__name__, [(name, _kinds(cls).get(name, Any)) for name in names])
