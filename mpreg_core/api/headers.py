"""The headers of requests, replies, messages and jobs: their rules, and their forms on the wire and in HTTP."""

import re
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, NoReturn

import msgspec

from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.limits import HEADER_BYTES_MAX, HEADERS_MAX

HeaderBlock = Annotated[bytes, msgspec.Meta(max_length=HEADER_BYTES_MAX)]
"""Headers on the wire: a JSON object, or no bytes at all. Hops pass it on without reading it."""

TRACE_HEADERS = frozenset(("traceparent", "tracestate", "baggage"))
"""The headers of W3C Trace Context and Baggage. They are best effort: no call fails because a plugin drops them."""

HTTP_PREFIX = "x-mpreg-header-"
"""Precedes the name of a header in HTTP, so that no caller can set `authorization`, `host` or `x-mpreg-subject`."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_NO_TEXT = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
_PLAIN_FIELD = rb'"[a-z0-9][a-z0-9._-]{0,127}+":"(?! )[ !#-\[\]-~]*+(?<! )"'
_is_plain = re.compile(rb"\{%b(?:,%b){0,%d}+\}" % (_PLAIN_FIELD, _PLAIN_FIELD, HEADERS_MAX - 1)).fullmatch
"""Matches the usual block, which needs no other check: valid names in lower case, and ASCII values without escapes."""
_decode = msgspec.json.Decoder(dict[str, str]).decode


class Headers(dict[str, str]):
    """Received headers: a read-only dict whose names are in lower case. A lookup ignores case."""

    __slots__ = ()

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and super().__contains__(name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        """Return the value of a header, or `default`."""
        return super().get(name.lower(), default)

    def __hash__(self) -> int:  # type: ignore[override]  # messages and replies can be members of a set
        return hash(frozenset(self.items()))

    def __reduce__(self) -> tuple[type[Headers], tuple[dict[str, str]]]:
        return Headers, (dict(self),)

    def _refuse(self, *args: Any, **options: Any) -> NoReturn:
        raise TypeError("received headers are read-only: change a copy, `dict(headers)`")

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _refuse


NO_HEADERS = Headers()


def check_headers(headers: Mapping[str, str] | None) -> dict[str, str]:
    """Return a copy with lower-case names. Raises `InvalidInputError` for a name or a value that HTTP cannot carry."""
    if headers is None:
        return {}
    if not isinstance(headers, Mapping):
        raise InvalidInputError(f"headers: expected a dict of strings, got {type(headers).__name__}")
    if len(headers) > HEADERS_MAX:
        raise InvalidInputError(f"headers: expected at most {HEADERS_MAX}, got {len(headers)}; use the payload")
    checked: dict[str, str] = {}
    for name, value in headers.items():
        if not (isinstance(name, str) and _NAME.fullmatch(name)):
            expected = "a name of 1 to 128 ASCII letters, digits, `-`, `_` and `.`, with a letter or a digit first"
            raise InvalidInputError(f"headers: expected {expected}, got {name!r:.80}")
        if name.lower() in checked:
            raise InvalidInputError(f"headers: expected each name once, in any case, got {name!r} twice")
        checked[name.lower()] = _checked_value(name, value)
    return checked


def _checked_value(name: str, value: object) -> str:
    """The errors do not quote the value, which may be a secret."""
    if not isinstance(value, str):
        raise InvalidInputError(f"header {name}: expected a string, got {type(value).__name__}; convert it with `str`")
    if wrong := _NO_TEXT.search(value):
        raise InvalidInputError(f"header {name}: expected one line of text, got the character {wrong[0]!r}; encode it")
    if value != value.strip(" "):
        raise InvalidInputError(f"header {name}: expected no space at either end, since HTTP would drop it; strip it")
    return str.__str__(value)  # msgspec encodes no subclass


def encode_headers(headers: Mapping[str, str] | None) -> bytes:
    """Return the `HeaderBlock` of headers. Raises `InvalidInputError`."""
    if type(headers) is dict and {*map(type, headers), *map(type, headers.values())} == {str}:
        try:
            block = msgspec.json.encode(headers)
        except UnicodeEncodeError:
            block = b""
        if len(block) <= HEADER_BYTES_MAX and _is_plain(block):
            return block
    checked = check_headers(headers)
    block = msgspec.json.encode(checked) if checked else b""
    if len(block) > HEADER_BYTES_MAX:
        message = f"headers: expected at most {HEADER_BYTES_MAX} bytes as JSON, got {len(block)}; use the payload"
        raise InvalidInputError(message)
    return block


def decode_headers(block: bytes | None) -> Headers:
    """Return the headers in a `HeaderBlock`. Raises `InvalidInputError`: the sender is not trusted."""
    if not block:
        return NO_HEADERS
    try:
        return Headers(_decode(block) if _is_plain(block) else check_headers(_decode(block)))
    except DECODE_ERRORS as error:
        raise InvalidInputError(f"headers: expected a JSON object of strings: {error}") from None


def needs_support(block: bytes | None) -> bool:
    """Return True if a call must fail at a plugin that cannot deliver headers: it has more than `TRACE_HEADERS`."""
    try:
        return not TRACE_HEADERS.issuperset(decode_headers(block))
    except InvalidInputError:
        return True


def to_http(headers: Mapping[str, str]) -> dict[str, str]:
    """Return headers under their names in HTTP. The values are to be sent as UTF-8."""
    return {name if name in TRACE_HEADERS else HTTP_PREFIX + name: value for name, value in headers.items()}


def from_http(fields: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the headers among the fields of an HTTP message, unchecked. Commas join repeated fields (RFC 9110)."""
    headers: dict[str, str] = {}
    for field, value in fields:
        name = field.lower()
        if name in TRACE_HEADERS or name.startswith(HTTP_PREFIX):
            name = name.removeprefix(HTTP_PREFIX)
            headers[name] = f"{headers[name]},{value}" if name in headers else value
    return headers
