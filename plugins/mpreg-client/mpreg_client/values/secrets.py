"""Finds the secrets of which pydantic has written only the mask."""

from collections import deque
from collections.abc import Iterator
from typing import Any

import msgspec

from mpreg_client.values.annotations import (
    SCALARS,
    by_class,
    reachable,
)
from mpreg_client.values.models import (
    computed_fields,
    extras_of,
    field_of,
    is_secret,
    sent_fields,
)

_STAR = ord("*")
_MASK = b'"**********"'


class MaskedError(ValueError):
    """A value holds a secret, of which pydantic would send only the mask."""

    def __init__(self, path: str, kind: Any) -> None:
        super().__init__(
            f"{path} is a {kind.__name__}, and would arrive masked; to send it, declare a plain type, or reveal it in a"
            " model's `field_serializer`; to send the mask, pass `model_dump(mode='json')`"
        )


def check_unmasked(model: Any, text: bytes) -> None:
    """Raise `MaskedError` if a model's JSON has a mask in place of a secret."""
    has_stars = _STAR in text and b"****" in text  # the search for one byte is much faster
    if has_stars or _declares_secrets(type(model)):  # a subclass has its own mask
        for path, value, part in _paired(model, msgspec.json.decode(text), type(model).__name__):
            if is_secret(value) and _is_masked(value, part):
                raise MaskedError(path, type(value))
            for it in computed_fields(type(value)):  # by its type, because to get its value would compute it again
                secret = next(filter(is_secret, reachable(it.kind)), None)
                if secret and _MASK in msgspec.json.encode(part.get(it.key) if type(part) is dict else part):
                    raise MaskedError(f"{path}.{it.name}", secret)


@by_class
def _declares_secrets(cls: Any) -> bool:
    return any(map(is_secret, reachable(cls)))


def _is_masked(secret: Any, data: Any) -> bool:
    """A serializer may have moved the mask to any place inside `data`."""
    mask = str(secret).removeprefix("b'").removesuffix("'")
    return (
        bool(mask)
        and mask != secret.get_secret_value()
        and msgspec.json.encode(mask)[1:-1] in msgspec.json.encode(data)
    )


def _paired(value: Any, data: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """Yield a value and each object inside it, with its path and its JSON.

    Where a serializer has changed the shape, an object gets the JSON around it, in a tuple.
    """
    found, seen = [(path, value, data)], {id(value)}
    for path, value, data in found:
        yield path, value, data
        around = data if type(data) is tuple else (data,)
        inside: list[tuple[Any, Any, Any]]
        if isinstance(value, dict | list | tuple | deque | set | frozenset):
            items = value.items() if isinstance(value, dict) else enumerate(value)
            parts = list(data.values()) if type(data) is dict else data
            parts = parts if type(parts) is list and len(parts) == len(value) else [around] * len(value)
            inside = [(key, it, part) for (key, it), part in zip(items, parts, strict=True)]
            inside += [("keys()", key, around) for key in value if is_secret(key)] if isinstance(value, dict) else []
        elif getattr(value, "__pydantic_root_model__", False):
            inside = [("root", value.root, data)]
        else:
            members = data if type(data) is dict else {}
            inside = [
                (it.name, field_of(value, it.name), members.get(it.key, around)) for it in sent_fields(type(value))
            ]
            inside += [(key, it, members.get(key, around)) for key, it in extras_of(value).items()]
        for key, it, part in inside:
            if type(it) not in SCALARS and not (part is around and id(it) in seen):  # a serializer may hide a cycle
                seen.add(id(it))
                found.append((f"{path}.{key}", it, part))
