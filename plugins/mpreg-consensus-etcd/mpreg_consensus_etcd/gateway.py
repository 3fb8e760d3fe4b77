"""Speaks to etcd over its JSON gateway: the paths below `/v3` on the ports of clients.

msgspec turns bytes into base64, and numbers in quotes into numbers, as the gateway has them. httpcore2 is what httpx2
is made of. It takes a third less time for a request.
"""

import ssl
from collections.abc import AsyncGenerator, Mapping
from pathlib import Path
from typing import Any, TypeVar

import httpcore2
import msgspec
from msgspec import Struct

from mpreg_consensus_etcd.network import WholeRequests
from mpreg_consensus_etcd.options import EtcdOptions

T = TypeVar("T")
OK = 200

MEANINGS = {
    "database space exceeded": "it has no space left: compact and defragment it, then disarm the alarm NOSPACE",
    "no leader": "it has no leader: start its other members again",
    "request timed out": "it has no majority, or its disk is slow: start its other members again",
    "permission denied": "this user may not use the keys of the pool: grant it readwrite below the prefix",
    "user name is empty": "it asks for a user: set username and password_file",
    "authentication failed": "it does not know this user with this password",
    "too many requests": "it has too much to do",
}
"""What etcd answers -> what that means, and what to do."""

FAILURES = httpcore2.TimeoutException, httpcore2.NetworkError, httpcore2.ProtocolError
"""What httpcore2 raises if a server or the way to it fails."""

UNAVAILABLE, UNAUTHENTICATED = 14, 16
"""Codes of gRPC: ask another endpoint, and ask for another token."""


class EtcdError(Exception):
    """etcd refused, or does not answer."""


class Key(Struct, frozen=True):
    """A key of etcd. Without a value if it was removed."""

    key: bytes
    mod_revision: int = 0
    value: bytes = b""


class Header(Struct, frozen=True):
    """How far the whole store is."""

    revision: int = 0


class Found(Struct, frozen=True):
    """The answer to a range."""

    header: Header
    kvs: tuple[Key, ...] = ()
    more: bool = False


class Put(Struct, frozen=True):
    """The answer to a write: the key as it was before, if that was asked."""

    prev_kv: Key = Key(b"")


class Part(Struct, frozen=True):
    """One answer of a transaction."""

    response_put: Put | None = None
    response_txn: "Done | None" = None
    response_range: Found | None = None


class Done(Struct, frozen=True):
    """The answer to a transaction."""

    header: Header = Header()
    succeeded: bool = False
    responses: tuple[Part, ...] = ()


class Event(Struct, frozen=True):
    """A key was written or removed."""

    kv: Key


class Watched(Struct, frozen=True):
    """A message of a watch."""

    events: tuple[Event, ...] = ()
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""


class Refusal(Struct, frozen=True):
    """An error. Its text has another name in etcd 3.4 than in later versions."""

    code: int = 0
    message: str = ""
    error: str = ""


class Line(Struct, frozen=True):
    """A line of a stream."""

    result: Watched | None = None
    error: Any = None


class Token(Struct, frozen=True):
    """The answer to a log-in."""

    token: str


class Gateway:
    """`at` is the endpoint that is asked. If it does not answer, the next one is."""

    def __init__(self, options: EtcdOptions) -> None:
        self.at = 0
        self._options = options
        self._endpoints = [endpoint.rstrip("/") for endpoint in options.endpoints]
        self._token = ""
        self._time: dict[str, float | None] = dict.fromkeys(("connect", "read", "write", "pool"), options.timeout)
        context: ssl.SSLContext | None = None
        if any(endpoint.startswith("https:") for endpoint in self._endpoints):
            context = ssl.create_default_context(cafile=options.ca_file or None)
            if options.cert_file:
                context.load_cert_chain(options.cert_file, options.key_file)
        self._connections = httpcore2.AsyncConnectionPool(context, network_backend=WholeRequests())

    async def __aenter__(self) -> "Gateway":
        await self._connections.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._connections.__aexit__(*error)

    async def call(self, path: str, body: Any, kind: type[T]) -> T:
        """Ask, at each endpoint if need be. So ask only what may be done twice. Raises `EtcdError`."""
        why = ""
        for _ in self._endpoints:
            at = self.at
            try:
                return await self._post(path, body, kind)
            except FAILURES as error:
                why = self._words(error)
            except _ElsewhereError as error:
                why = str(error)
            if self.at == at:  # nobody else has moved on meanwhile
                self.at = (at + 1) % len(self._endpoints)
        raise EtcdError(why)

    async def _post(self, path: str, body: Any, kind: type[T]) -> T:
        for is_last in (False, True):
            if self._options.username and not self._token and kind is not Token:
                await self._log_in()
            response = await self._connections.request("POST", **self._request(path, body, self._time))
            if response.status == OK:
                return _answer(response.content, kind)
            refusal = _refusal(response.content)
            if refusal.code != UNAUTHENTICATED or is_last or not self._token:
                raise _error(refusal, response.status)
            self._token = ""  # it is too old
        raise AssertionError

    def _request(self, path: str, body: Any, time: Mapping[str, float | None]) -> dict[str, Any]:
        content = msgspec.json.encode(body)
        headers = {"content-type": "application/json", "content-length": str(len(content))}
        if self._token:
            headers["authorization"] = self._token
        url = self._endpoints[self.at] + path
        return {"url": url, "headers": headers, "content": content, "extensions": {"timeout": time}}

    async def _log_in(self) -> None:
        password = Path(self._options.password_file).read_text(encoding="utf-8-sig").strip()
        body = {"name": self._options.username, "password": password}
        self._token = (await self._post("/v3/auth/authenticate", body, Token)).token

    async def watch(self, begin: bytes, end: bytes, revision: int) -> AsyncGenerator[Watched, None]:
        """All that happens to the keys from `begin` to `end`, from a revision on. Raises `EtcdError`."""
        create = {"key": begin, "range_end": end, "start_revision": revision}
        request = self._request("/v3/watch", {"create_request": create}, self._time | {"read": None})
        rest = b""
        try:
            async with self._connections.stream("POST", **request) as response:
                async for data in response.aiter_stream():
                    *lines, rest = (rest + data).split(b"\n")
                    for line in lines:
                        yield _watched(line)
        except FAILURES as error:
            raise EtcdError(self._words(error)) from error
        raise EtcdError(str(_error(_refusal(rest), response.status)) if rest else "it ended a watch")

    def _words(self, error: Exception) -> str:
        if isinstance(error, httpcore2.TimeoutException):
            return f"it does not answer within {self._options.timeout:g} s"
        return f"it cannot be reached: {str(error) or type(error).__name__}"


class _ElsewhereError(EtcdError):
    """Another endpoint may know better."""


def _answer(content: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=kind, strict=False)
    except msgspec.MsgspecError as error:
        raise _ElsewhereError(f"this is no etcd, or one older than 3.4: {error}") from error


def _watched(line: bytes) -> Watched:
    seen = msgspec.json.decode(line, type=Line, strict=False)
    if seen.result is None:
        raise EtcdError(f"it refused a watch: {seen.error}")
    if seen.result.canceled and not seen.result.compact_revision:
        raise EtcdError(_meaning(seen.result.cancel_reason or "it ended a watch"))
    return seen.result


def _refusal(content: bytes) -> Refusal:
    try:
        return msgspec.json.decode(content, type=Refusal)
    except msgspec.MsgspecError:
        return Refusal(message=content[:200].decode(errors="replace"))


def _error(refusal: Refusal, status: int) -> EtcdError:
    text = _meaning(refusal.message or refusal.error or f"it answered {status}")
    return _ElsewhereError(text) if refusal.code == UNAVAILABLE else EtcdError(text)


def _meaning(text: str) -> str:
    return next((f"{words} ({text})" for known, words in MEANINGS.items() if known in text), text)
