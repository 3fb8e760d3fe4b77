"""Authenticates the gateway's clients as the HTTP API does, and keeps their tokens from the applications."""

from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress

from mpreg_admin_http import bearer_token
from mpreg_core import ForbiddenError, Identity, MpregError, UnauthenticatedError
from mpreg_gateway.http.http1 import Head
from mpreg_gateway.http.refusal import RefusalError
from mpreg_node import Authentication


async def authenticate(
    authentication: Authentication, head: Head, certificate: Mapping[str, object] | None, connect: Head | None
) -> Identity:
    """Return the caller, and remove each of mpreg's tokens from the head. Raises `RefusalError`.

    The credential is the first of these: `Proxy-Authorization`, a token of mpreg in `Authorization`, the certificate.
    A request in a tunnel has the credential of its `connect`.
    """
    shown = head.noted.get(b"proxy-authorization")
    if connect is not None:
        shown = connect.noted.get(b"proxy-authorization") or (
            None if certificate else connect.noted.get(b"authorization")
        )
    others = head.noted.get(b"authorization", ())
    own: dict[bytes, Identity] = {}
    for value in others:
        if (owner := await _owner(authentication, value)) is not None:
            own[value] = owner
    if own:
        head.lines = [line for line in head.lines if not _is_one_of(line, own)]
        if not shown:
            return next(iter(own.values()))
    values = shown or (() if certificate else others)
    credential = (_as_bearer(values[0]) if shown else values[0].decode("latin-1")) if values else None
    try:
        identity = await authentication.identify(bearer_token(credential), certificate)
    except UnauthenticatedError as error:
        is_proxy = not head.target.startswith((b"/", b"*"))
        why = f"{error.message}; the gateway takes it as Proxy-Authorization: Bearer TOKEN"
        raise RefusalError("unauthenticated", why, 407 if is_proxy else 401) from None
    except MpregError as error:
        raise RefusalError("forbidden" if isinstance(error, ForbiddenError) else "unavailable", error.message) from None
    if others and credential is not None:  # its key may have been fetched just now
        token = credential.rpartition(" ")[2].encode("latin-1")
        head.lines = [line for line in head.lines if not _is_one_of(line, [it for it in others if token in it])]
    return identity


async def _owner(authentication: Authentication, value: bytes) -> Identity | None:
    """Return the identity in an `Authorization` value, or None if it is the application's own."""
    if value[:7].lower() == b"bearer ":
        with suppress(MpregError):
            return await authentication.verify(bearer_token(value.decode("latin-1")) or "")
    return None


def _is_one_of(line: bytes, values: Mapping[bytes, Identity] | list[bytes]) -> bool:
    name, _, value = line.partition(b":")
    return name.lower() == b"authorization" and value.strip() in values


def _as_bearer(value: bytes) -> str:
    """Clients that take a proxy's URL send its password by the scheme Basic. That password is the token."""
    scheme, _, credentials = value.partition(b" ")
    if scheme.lower() == b"basic":
        with suppress(ValueError):
            value = b"Bearer " + b64decode(credentials).partition(b":")[2]
    return value.decode("latin-1")
