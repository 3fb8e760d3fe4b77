"""Keeps secrets out of all that is printed, served or logged."""

from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import FieldInfo, fields

from mpreg_node.config.decode import HIDDEN, is_secret, without_user
from mpreg_node.config.decode import is_secret_key as is_secret_key


def redact(value: object, secret: bool = False) -> object:
    """Plain data of a value, its secrets replaced by `HIDDEN`; an empty secret stays empty.

    Secret is what a Struct marks so (`decode.SECRET`), and each text under a telling key such as `password` or
    `auth_token`. In free-form mappings, numbers under such a key are secret, too. A user in a URL goes as well.
    """
    if isinstance(value, Struct):
        return {item.name: redact(getattr(value, item.name), _is_hidden(value, item)) for item in fields(value)}
    if isinstance(value, Mapping):
        return {key: redact(item, secret or is_secret_key(str(key))) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return HIDDEN if secret and value else [redact(item) for item in value]
    if secret:
        return value if value is None or value == "" else HIDDEN
    return without_user(value) if isinstance(value, str) else value


def secrets_in(value: object, secret: bool = False) -> Iterator[str]:
    """The texts that `redact` hides. Of a URL with a user, this is the whole URL."""
    if isinstance(value, Struct):
        for item in fields(value):
            yield from secrets_in(getattr(value, item.name), _is_hidden(value, item))
    elif isinstance(value, Mapping):
        for key, item in value.items():
            yield from secrets_in(item, secret or is_secret_key(str(key)))
    elif isinstance(value, list | tuple):
        for item in value:
            yield from secrets_in(item, secret)
    elif isinstance(value, str) and redact(value, secret) != value:
        yield value


def _is_hidden(struct: Struct, item: FieldInfo) -> bool:
    """A plugin may forget to mark a secret. A number such as `max_keys` is none."""
    value = getattr(struct, item.name)
    is_text = isinstance(value, str) or (isinstance(value, list | tuple) and any(isinstance(it, str) for it in value))
    return is_secret(item.type) or (is_text and is_secret_key(item.name))
