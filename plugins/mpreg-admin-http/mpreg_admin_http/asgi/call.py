"""A request as handlers get it: checked, decoded and bounded."""

import re
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache, lru_cache, partial
from typing import Any
from urllib.parse import parse_qsl, unquote_to_bytes

import anyio
import msgspec
from msgspec import Struct
from msgspec.inspect import LiteralType, Metadata, VarTupleType, type_info
from starlette.types import Receive, Scope

from mpreg_admin_http.asgi.errors import HttpError
from mpreg_admin_http.asgi.sse import EventStream, Source
from mpreg_admin_http.backend import Backend
from mpreg_core import (
    Identity,
    InvalidInputError,
    NodeApi,
    UnauthenticatedError,
    UnavailableError,
    did_you_mean,
    from_http,
    to_http,
)
from mpreg_node import Access
from mpreg_node.api.access.visibility import Visible

HTTP_BODY_BYTES_MAX = 1024 * 1024
BODY_S_MAX = 30.0
DISCARD_BYTES_MAX = 8 * HTTP_BODY_BYTES_MAX
"""This much of an oversized body is read and discarded, for clients that read the response only after sending."""

REMEMBERED_BYTES_MAX = 128
"""Queries up to this length are decoded once and cached."""

HEADERS_BY_NAME = "mpreg.headers"
"""Key in the ASGI scope: the result of `headers_of`."""

BODY_RECEIVED = "mpreg.body_received"
"""Key in the ASGI scope: the server has the whole body, so reading it needs no timeout."""

_AT = re.compile(r" - at `\$(.*)`$")
_UNKNOWN = re.compile(r"unknown field `(.*)`$")
_NO_CHOICE = re.compile(r"Invalid enum value (.*)")


@dataclass(slots=True)
class Call[QueryT: Struct, BodyT: Struct]:
    """One request. `access` is the caller's, `path` has the route's parameters, `headers` have lower-case names.

    `authorize` applies the route's role and rule. It last did so when `access.view` was `view`.
    """

    backend: Backend
    access: Access
    path: Mapping[str, str]
    query: QueryT
    body: BodyT
    headers: Mapping[str, str]
    certificate: Mapping[str, object] | None = None
    authorize: Callable[[Call[Any, Any]], Awaitable[None]] | None = None
    view: Hashable = None

    @property
    def identity(self) -> Identity:
        """The caller."""
        return self.access.identity

    @property
    def visible(self) -> Visible:
        """The services that the caller may see."""
        return Visible(self.node, self.access)

    @property
    def credential(self) -> str:
        """What the caller has shown, for messages."""
        return "certificate" if self.certificate and "authorization" not in self.headers else "token"

    def is_revoked(self) -> bool:
        """True if the caller's token or certificate has been revoked since the call began."""
        certificate = self.certificate if "authorization" not in self.headers else None
        return self.backend.authentication.is_revoked(self.identity, certificate)

    async def authorize_again(self, on_change: Callable[[], None] = lambda: None) -> None:
        """Raise if the caller was revoked, or a reload has taken away a grant. The view of viewers never changes."""
        if self.is_revoked():
            self.backend.authentication.raise_if_unverified(self.identity)
            raise UnauthenticatedError(f"the {self.credential} was revoked; get another")
        view = self.access.view
        if self.authorize is not None and (view != self.view or self.access.has_role("viewer")):
            self.view = view
            await self.authorize(self)
            on_change()

    @property
    def node(self) -> NodeApi:
        """The node."""
        return self.backend.node

    def begin_work(self) -> None:
        """Raise `UnavailableError` if the node drains. Handlers call this before work that the node must finish or
        keep.
        """
        if not self.node.ready() and (node := self.node.status().node).state in ("draining", "stopped"):
            raise UnavailableError(f"{node.id} is draining: it accepts no new work; use another node", where=node.id)

    def stream(self, source: Source, on_change: Callable[[], None] = lambda: None) -> EventStream:
        """Return an event stream that lasts while the caller's credentials and grants do. `on_change`: of grants."""
        backend = self.backend
        authorize = partial(self.authorize_again, on_change) if self.authorize is not None else None
        return EventStream(source, backend.streams, self.identity.expires_ms, backend.turn, authorize, self.credential)

    @property
    def last_event_id(self) -> str:
        """The id after which an event stream resumes; empty for a new stream."""
        return self.headers.get("last-event-id", "")


def headers_of(scope: Scope) -> Mapping[str, str]:
    """Return the headers by lower-case name. Repeats are joined if a call passes them on, and else ignored."""
    found: dict[str, str] | None = scope.get(HEADERS_BY_NAME)
    if found is None:
        fields = [(name.decode("latin-1"), value.rstrip(b" \t").decode("latin-1")) for name, value in scope["headers"]]
        found = scope[HEADERS_BY_NAME] = dict(reversed(fields))
        if len(found) < len(fields):
            found.update(to_http(from_http(field for field in fields if field[0] != "traceparent")))
    return found


def bearer_token(authorization: str | None) -> str | None:
    """Return the token in an `Authorization` value (RFC 6750, 2.1): None without a value, "" for another scheme."""
    if authorization is None:
        return None
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def certificate_of(scope: Scope) -> Mapping[str, object] | None:
    """Return the client's TLS certificate, if it presented one."""
    certificate: Mapping[str, object] | None = scope.get("state", {}).get("certificate")
    return certificate


def check_encoding(raw: bytes, where: str) -> None:
    """Raise `InvalidInputError` unless a part of a URL is UTF-8. Else `%FF` and `%FE` would be the same key."""
    try:
        raw.decode()
        unquote_to_bytes(raw).decode()
    except UnicodeDecodeError as error:
        got = f"%{error.object[error.start]:02X}"
        raise InvalidInputError(f"expected percent-encoded UTF-8, got the byte {got}", where=where) from None


def decode_query[QueryT: Struct](raw: bytes, type: type[QueryT]) -> QueryT:
    """Decode a query string. A parameter whose type is a tuple may be repeated. Raises `InvalidInputError`."""
    decode = _decode_query if len(raw) <= REMEMBERED_BYTES_MAX else _decode_query.__wrapped__
    query: QueryT = decode(raw, type)
    return query


@lru_cache(maxsize=1024)
def _decode_query[QueryT: Struct](raw: bytes, type: type[QueryT]) -> QueryT:
    check_encoding(raw, "query")
    items = parse_qsl(raw.decode(), keep_blank_values=True)
    query: dict[str, Any] = {}
    for name, value in items:
        if name in _repeatable(type):
            query.setdefault(name, []).append(value)
        elif name in query:
            raise InvalidInputError("expected each parameter once", where="query")
        else:
            query[name] = value
    try:
        return msgspec.convert(query, type, strict=False)
    except msgspec.ValidationError as error:
        raise _invalid("query", str(error), type) from None


@cache
def _repeatable(type: type[Any]) -> frozenset[str]:
    info: Any = type_info(type)
    return frozenset(each.encode_name for each in info.fields if isinstance(each.type, VarTupleType))


def decode_body[BodyT: Struct](raw: bytes, type: type[BodyT]) -> BodyT:
    """Decode a JSON body; an empty one counts as `{}`. Raises `InvalidInputError`."""
    try:
        return msgspec.json.decode(raw or b"{}", type=type)
    except msgspec.ValidationError as error:
        raise _invalid("body", str(error), type) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidInputError(f"expected JSON: {error}", where="body") from None
    except RecursionError:
        raise InvalidInputError("expected JSON with less nesting", where="body") from None


async def read_body(scope: Scope, receive: Receive) -> bytes:
    """Read the whole body. Raises `HttpError` if it is too large or too slow."""
    headers = headers_of(scope)
    if "content-length" not in headers and "transfer-encoding" not in headers:
        return b""  # RFC 9112, section 6.3
    body = bytearray()
    length, more = 0, True
    try:
        with nullcontext() if BODY_RECEIVED in scope else anyio.fail_after(BODY_S_MAX):
            while more and length <= DISCARD_BYTES_MAX:
                message = await receive()
                if message["type"] == "http.disconnect":
                    raise UnavailableError("the connection ended before the whole body had arrived")
                chunk, more = message.get("body", b""), message.get("more_body", False)
                length += len(chunk)
                if length <= HTTP_BODY_BYTES_MAX:
                    body += chunk
    except TimeoutError:
        raise HttpError(
            "body_timeout", f"expected the body within {BODY_S_MAX:.0f} s", headers={"connection": "close"}
        ) from None
    if length > HTTP_BODY_BYTES_MAX:
        why = f"expected a body of at most {HTTP_BODY_BYTES_MAX} bytes, got more"
        raise HttpError("payload_too_large", why, where="body", headers={"connection": "close"})
    return bytes(body)


def _invalid[T: Struct](place: str, message: str, type: type[T]) -> InvalidInputError:
    """Convert an error of msgspec, with the field's path as `where` and a suggestion for a misspelled name."""
    at = _AT.search(message)
    where = place + (at[1] if at else "")
    message = _AT.sub("", message)
    unknown = _UNKNOWN.search(message)
    if unknown and where == place:
        known = type.__struct_fields__
        expected = f"expected {', '.join(known)}" if known else "expected none"
        message = f"unknown field {unknown[1]!r}{did_you_mean(unknown[1], known)} ({expected})"
    if (wrong := _NO_CHOICE.fullmatch(message)) and (choices := _choices(type, where.removeprefix(f"{place}."))):
        message = f"expected {', '.join(choices[:-1])} or {choices[-1]}, got {wrong[1]}"
    return InvalidInputError(message, where=where)


def _choices(type: type[Any], field: str) -> list[str]:
    """Return the allowed values of a field whose type is a `Literal`."""
    info: Any = type_info(type)
    kinds = [each.type for each in info.fields if each.encode_name == field]
    kinds = [kind.type if isinstance(kind, Metadata) else kind for kind in kinds]
    kinds = [part for kind in kinds for part in getattr(kind, "types", (kind,))]
    return [str(word) for kind in kinds if isinstance(kind, LiteralType) for word in kind.values]
