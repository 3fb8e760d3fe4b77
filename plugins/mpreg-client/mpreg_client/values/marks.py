"""Marks: a carriage return between a member's name and its colon says that the sender has not set that field.

It is whitespace, so only typed receivers notice it. JSON escapes it inside a string, so no value can look like a mark.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

MARK = ord("\r")
"""JSON without this byte has no marks."""

_UNSET = b'"\r:'
_SUFFIX = "\0mpreg:unset"
"""Stands for the mark at the end of a member's name, while the JSON is decoded."""
_SUFFIXED = msgspec.json.encode(_SUFFIX)[1:] + b":"
_NESTING = frozenset((dict, list))


def with_unset(text: bytes, data: Any, unset: list[tuple[dict[str, Any], set[str]]]) -> bytes:
    """Return JSON in which some members of some objects are marked. This changes `data`, which is `text` decoded."""
    if _SUFFIXED in text:
        raise ValueError(f"the name of a member ends with {_SUFFIX!r}, which is reserved; rename it")
    for members, keys in unset:
        renamed = {key + _SUFFIX if key in keys else key: value for key, value in members.items()}
        members.clear()
        members.update(renamed)
    return msgspec.json.encode(data).replace(_SUFFIXED, _UNSET)


def with_unset_keys(text: bytes, keys: Iterable[str]) -> bytes:
    """As `with_unset`, for JSON that has only one object."""
    for key in map(msgspec.json.encode, keys):
        text = text.replace(key + b":", key + b"\r:")
    return text


def unset_in(text: bytes, data: Any) -> dict[int, set[str]]:
    """Return the marked members of each object in `data`, by its `id`. Those that a middleware changed count as set."""
    found: dict[int, set[str]] = {}
    pairs = [(msgspec.json.decode(text.replace(_UNSET, _SUFFIXED)), data)] if _UNSET in text else []
    for marked, plain in pairs:
        if type(marked) is type(plain) is list and len(marked) == len(plain):
            pairs += zip(marked, plain, strict=True)
        elif type(marked) is type(plain) is dict:
            for key in plain.keys() - marked.keys():
                if type(value := marked.get(key + _SUFFIX, ...)) in _NESTING or value == plain[key]:
                    found.setdefault(id(plain), set()).add(key)
            if not _NESTING.isdisjoint(map(type, marked.values())):
                pairs += [
                    (it, plain.get(key.removesuffix(_SUFFIX))) for key, it in marked.items() if type(it) in _NESTING
                ]
    return found


def unmarked(text: bytes) -> bytes:
    """Return JSON without its marks."""
    return text.replace(_UNSET, b'":') if MARK in text else text


def keep_marks(received: Any, text: bytes) -> None:
    """Let a `Request`, a `Reply` or a `Message` keep its payload as it came. A field would count in its equality."""
    if not isinstance(received.payload, bytes):
        vars(received)["marked"] = text


def marks_of(received: object) -> bytes:
    """Return what `keep_marks` has kept, if anything."""
    text: bytes = getattr(received, "marked", b"")
    return text
