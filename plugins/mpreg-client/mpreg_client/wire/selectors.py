"""Tags and keys, by which a request selects among the instances of its service."""

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import TAG_BYTES_MAX, TAGS_MAX

type TagName = Annotated[str, Meta(min_length=1, max_length=TAG_BYTES_MAX)]
type TagValue = Annotated[str, Meta(max_length=TAG_BYTES_MAX)]
type Tags = Annotated[tuple[tuple[TagName, TagValue], ...], Meta(max_length=TAGS_MAX)]
"""Names and values, sorted."""


class Selector(Struct, frozen=True, array_like=True, gc=False):
    """The `tags` that a request's instance must have, and the `stable_hash` of its key, or 0."""

    tags: Tags = ()
    key: int = 0

    @property
    def has_tags_or_key(self) -> bool:
        """True if the caller has asked for tags, or given a key."""
        return bool(self.tags or self.key)


def selector_of(tags: Mapping[str, str] | None, key: str | None, target: str | None) -> Selector | None:
    """Validate the arguments of a request. Return None if they select nothing. Raises `InvalidInputError`."""
    if key is not None and not (isinstance(key, str) and key):
        raise InvalidInputError(f"key: expected a string that is not empty, such as 'user-7', got {key!r:.80}")
    selector = Selector(tags_of(tags), stable_hash(key) if key else 0)
    if selector.has_tags_or_key and target is not None:
        raise InvalidInputError("`target` names the instance already: leave it out, or leave out `tags` and `key`")
    return selector if selector.has_tags_or_key else None


def tags_of(tags: Mapping[str, str] | None) -> Tags:
    """Validate the tags of a handler or a request. Raises `InvalidInputError`."""
    if tags is None:
        return ()
    if not isinstance(tags, Mapping):
        raise InvalidInputError(f"tags: expected a mapping such as {{'version': '2'}}, got {tags!r:.80}")
    if len(tags) > TAGS_MAX:
        raise InvalidInputError(f"tags: expected at most {TAGS_MAX}, got {len(tags)}")
    for name, value in tags.items():
        if not (name and _is_short_text(name) and _is_short_text(value)):
            expected = f"a name and a value that are strings of at most {TAG_BYTES_MAX} bytes"
            raise InvalidInputError(f"tags: expected {expected}, got {name!r:.80}: {value!r:.80}")
    return tuple(sorted(tags.items()))


def _is_short_text(text: object) -> bool:
    try:
        return isinstance(text, str) and len(text.encode()) <= TAG_BYTES_MAX
    except UnicodeEncodeError:
        return False


def stable_hash(text: str) -> int:
    """Return a positive hash of 63 bits. All processes and releases must agree on it, or keys would move."""
    from hashlib import blake2b  # few programs need it

    return int.from_bytes(blake2b(text.encode(errors="surrogatepass"), digest_size=8).digest()) >> 1 or 1
