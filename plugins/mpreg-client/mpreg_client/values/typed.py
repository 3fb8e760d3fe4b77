"""Typed replies, messages, jobs and keys, and the error that each raises for a value of another type."""

from collections.abc import AsyncIterator
from typing import Any

from msgspec.structs import replace

from mpreg_client.values.annotations import by_type, class_of, fields_of, name_of, reachable
from mpreg_client.values.changes import change_as
from mpreg_client.values.decoding import check_readable, read, without_code
from mpreg_client.values.encoding import check_plain
from mpreg_client.values.hooks import hooks_of
from mpreg_client.values.marks import marks_of
from mpreg_core.api.messages import Message
from mpreg_core.api.state import ANYTHING, StateEntry
from mpreg_core.errors import ChangedValueWarning, InvalidInputError, ReplyTypeError


class RefusedPayloadError(InvalidInputError):
    """A payload is not of the type that the handler takes: the handler did not run."""


def check_type(kind: Any) -> None:
    """Raise `InvalidInputError` for a type that cannot be validated."""
    try:
        check_readable(kind)
    except TypeError as error:
        raise InvalidInputError(
            f"expected a type that JSON can be read as, got {name_of(kind):.200}: {error}"
        ) from None


def typed_value(value: Any, kind: Any, where: str, encoded: bytes = b"", *, read_as: Any = None) -> Any:
    """Convert the value of a key, or the payload of a message or a job, to a type. Raises `InvalidInputError`."""
    try:
        return read(value, read_as or kind, encoded)
    except ValueError as error:
        message = f"expected a value of type {name_of(kind)}, got {value!r:.80}: {error}"
        raise InvalidInputError(message, where=where) from None
    except TypeError as error:
        raise InvalidInputError(f"expected a type that JSON can be read as, got {kind!r:.80}: {error}") from None


def check_job(job: object, data: Any, kind: Any, where: str, encoded: bytes) -> None:
    """Raise `InvalidInputError` unless a worker can read a job's data as a type.

    Objects of that type's own classes are not built again. Plain data has met no validator yet, so it is read in full.
    """
    objects = [job]
    if type(job) in (dict, list, tuple, set, frozenset):
        check_plain(job, False, objects := [])
    classes = _classes_with_code(kind)
    if not any(isinstance(it, classes) for it in objects):
        typed_value(data, kind, where, encoded)
    elif not isinstance(data, bytes):
        typed_value(data, kind, where, encoded, read_as=without_code(kind))
    if change := change_as(job, kind, "a job"):
        raise ChangedValueWarning(change, where=where)


@by_type
def _classes_with_code(kind: Any) -> tuple[type, ...]:
    return tuple(
        class_of(it)
        for it in reachable(kind)
        if hooks_of(it) or (fields_of(it) is not None and not issubclass(class_of(it), dict) and without_code(it) != it)
    )


def read_reply[T](service: str, payload: Any, kind: type[T], where: str, encoded: bytes = b"") -> T:
    """The payload of a reply. Raises `ReplyTypeError`."""
    try:
        found: T = read(payload, kind, encoded)
        return found
    except (ValueError, TypeError) as error:
        message = f"{service} answered, but not with a value of type {name_of(kind)}: {error}"
        raise ReplyTypeError(message, where=where) from None


def typed_entry(entry: StateEntry, kind: Any) -> StateEntry:
    """An entry whose value is of a type. Raises `InvalidInputError`."""
    return entry if kind is ANYTHING else replace(entry, value=typed_value(entry.value, kind, entry.key))


class TypedMessages:
    """The messages of a subscription, with payloads of a type. After an `InvalidInputError`, the next one follows."""

    def __init__(self, messages: AsyncIterator[Message], kind: Any) -> None:
        self._messages, self._kind = messages, kind

    def __aiter__(self) -> TypedMessages:
        return TypedMessages(aiter(self._messages), self._kind)

    async def __anext__(self) -> Message:
        it = await anext(self._messages)
        return replace(it, payload=typed_value(it.payload, self._kind, it.topic, marks_of(it)))
