"""A `ServiceError` on the wire. Its class is found among those that the program has defined, and is never imported.

It has the form of an application's 422, which hubs neither retry nor count as a failure.
"""

import dataclasses
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, ClassVar, get_origin

import msgspec

from mpreg_client.values.annotations import Undefined, alternatives, by_type, hints_of
from mpreg_client.values.changes import change_as
from mpreg_client.values.decoding import read
from mpreg_client.values.encoding import check_plain, encode_json
from mpreg_client.values.exclusions import without_excluded
from mpreg_client.wire.error_details import ErrorDetails
from mpreg_client.wire.payload import decode_payload
from mpreg_core.errors import SERVICE_ERROR_ATTRIBUTES, HandlerError, ServiceError
from mpreg_core.limits import ERROR_FIELDS_BYTES_MAX

_RECEIVED = "_received"
"""The attribute that keeps the details of a received error. If a handler raises it again, they go on whole."""


def details_for(error: ServiceError) -> ErrorDetails:
    """Return the details that carry an error. Raises one of `NOT_ENCODED` if a field would not arrive equal."""
    if isinstance(received := vars(error).get(_RECEIVED), ErrorDetails):
        return received
    for name in sorted(SERVICE_ERROR_ATTRIBUTES & vars(error).keys() - {"where", "error_name"}):
        raise ValueError(f"each error of mpreg has the attribute {name!r}; rename the field")
    cls = type(error)
    names = tuple(it for it in {**_kinds(cls), **vars(error)} if _is_field(it, cls) and hasattr(error, it))
    record = _record((cls, names))(*(getattr(error, it) for it in names))
    if change := change_as(record, type(record), cls.__name__):
        raise ValueError(change)
    body = encode_json(without_excluded(record))
    check_plain(record, True, [])
    if len(body) > ERROR_FIELDS_BYTES_MAX:
        raise ValueError(f"expected at most {ERROR_FIELDS_BYTES_MAX} bytes, got {len(body)}; return them instead")
    classes = tuple((it.__module__, it.__name__) for it in cls.__mro__ if issubclass(it, ServiceError))
    return ErrorDetails(was_retried=True, status=ServiceError.status, body=body, classes=classes)


def service_error(details: ErrorDetails, message: str, where: str) -> ServiceError:
    """Return the error that some details carry, as the first of its classes that this program has and that fits."""
    body: Any = None
    with suppress(HandlerError):  # the error stands without a malformed body
        body = decode_payload(details.body)
    error, fields = next(_fitting(details, body), (ServiceError(), {}))
    error.args = (message,)
    known = {"message": message, "where": where, "body": body, "error_name": details.classes[0][1], _RECEIVED: details}
    for name, value in (known | fields).items():
        object.__setattr__(error, name, value)
    return error


def _fitting(details: ErrorDetails, body: Any) -> Iterator[tuple[ServiceError, dict[str, Any]]]:
    """A class of another module counts if no third one has its name: a program may have a copy, or be `__main__`."""
    defined = ServiceError.__subclasses__() if type(body) is dict else []
    for it in defined:
        defined += it.__subclasses__()
    for module, name in details.classes:
        by_module = {it.__module__: it for it in defined if it.__name__ == name}
        if cls := by_module.get(module) or (len(by_module) == 1 and by_module.popitem()[1]):
            with suppress(ValueError, TypeError):  # another version of the class
                yield ServiceError.__new__(cls), _read_fields(cls, body, details.body)  # no `__init__`, as in pickle


def _read_fields(cls: type[ServiceError], body: dict[str, Any], encoded: bytes) -> dict[str, Any]:
    """A field of another type stays JSON, so that the caller's `except` still matches."""
    fields = {name: it for name, it in body.items() if _is_field(name, cls)}
    for name in fields.keys() & _kinds(cls).keys():
        with suppress(ValueError, TypeError):
            fields[name] = getattr(read(body, _record((cls, (name,))), encoded), name)
    for name, field in _declared(cls).items():
        if name not in fields and _is_field(name, cls):
            if field.default is field.default_factory:  # both are missing
                raise ValueError(f"{name} is missing")
            fields[name] = field.default_factory() if field.default is dataclasses.MISSING else field.default
    return fields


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
        kinds |= {name: Any if _is_undefined(kind) else kind for name, kind in hints_of(it).items()}
    return {name: it for name, it in kinds.items() if get_origin(it) is not ClassVar}


def _is_undefined(kind: Any) -> bool:
    return any(isinstance(it, Undefined) for it in alternatives(kind))


@by_type
def _record(key: tuple[type, tuple[str, ...]]) -> Any:
    """Return a Struct with some fields of an error's class."""
    cls, names = key
    return msgspec.defstruct(cls.__name__, [(name, _kinds(cls).get(name, Any)) for name in names])
