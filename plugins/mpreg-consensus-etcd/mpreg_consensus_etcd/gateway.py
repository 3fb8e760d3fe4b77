"""Client of etcd's JSON gateway: the paths below `/v3` on the client ports.

msgspec encodes bytes as base64 and decodes quoted numbers, as the gateway requires. httpcore2, the layer below httpx2,
takes a third less time for a request.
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
    "database space exceeded": "out of space: compact and defragment it, then disarm the NOSPACE alarm",
    "no leader": "it has no leader: start its other members again",
    "request timed out": "it has no quorum, or its disk is slow: start its other members again",
    "permission denied": "this user may not use the keys of the pool: grant it readwrite below the prefix",
    "user name is empty": "it requires authentication: set username and password_file",
    "authentication failed": "it rejected the user name or password",
    "too many requests": "it is overloaded",
}
"""Text of an etcd error -> its cause and remedy."""

FAILURES = httpcore2.TimeoutException, httpcore2.NetworkError, httpcore2.ProtocolError
"""Exceptions of httpcore2 for a failed server or network."""

UNAVAILABLE, UNAUTHENTICATED = 14, 16
"""Codes of gRPC: ask another endpoint, and ask for another token."""


class EtcdError(Exception):
    """etcd refused, or does not answer."""


class KeyValue(Struct, frozen=True):
    """A key of etcd. Without a value if it was removed."""

    key: bytes
    mod_revision: int = 0
    value: bytes = b""


class ResponseHeader(Struct, frozen=True):
    """The revision of the store."""

    revision: int = 0


class RangeResponse(Struct, frozen=True):
    """Response to a range request."""

    header: ResponseHeader
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False


class PutResponse(Struct, frozen=True):
    """Response to a put, with the previous key-value if it was requested."""

    prev_kv: KeyValue = KeyValue(b"")


class ResponseOp(Struct, frozen=True):
    """The response to one operation of a transaction."""

    response_put: PutResponse | None = None
    response_txn: "TxnResponse | None" = None
    response_range: RangeResponse | None = None


class TxnResponse(Struct, frozen=True):
    """Response to a transaction."""

    header: ResponseHeader = ResponseHeader()
    succeeded: bool = False
    responses: tuple[ResponseOp, ...] = ()


class Event(Struct, frozen=True):
    """A key was written or removed."""

    kv: KeyValue


class WatchResponse(Struct, frozen=True):
    """A message of a watch."""

    events: tuple[Event, ...] = ()
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""


class ErrorResponse(Struct, frozen=True):
    """An error. Its text has another name in etcd 3.4 than in later versions."""

    code: int = 0
    message: str = ""
    error: str = ""


class StreamLine(Struct, frozen=True):
    """A line of a stream."""

    result: WatchResponse | None = None
    error: Any = None


class AuthResponse(Struct, frozen=True):
    """Response to an authentication request."""

    token: str


class Gateway:
    """HTTP client with failover. `at` is the index of the current endpoint."""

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
        """Send a request, trying each endpoint if needed. It must be idempotent. Raises `EtcdError`."""
        why = ""
        for _ in self._endpoints:
            at = self.at
            try:
                return await self._post(path, body, kind)
            except FAILURES as error:
                why = self._describe(error)
            except _FailoverError as error:
                why = str(error)
            if self.at == at:  # nobody else has moved on meanwhile
                self.at = (at + 1) % len(self._endpoints)
        raise EtcdError(why)

    async def _post(self, path: str, body: Any, kind: type[T]) -> T:
        for is_last in (False, True):
            if self._options.username and not self._token and kind is not AuthResponse:
                await self._log_in()
            response = await self._connections.request("POST", **self._request(path, body, self._time))
            if response.status == OK:
                return _decode_response(response.content, kind)
            failure = _decode_error(response.content)
            if failure.code != UNAUTHENTICATED or is_last or not self._token:
                raise _error(failure, response.status)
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
        self._token = (await self._post("/v3/auth/authenticate", body, AuthResponse)).token

    async def watch(self, begin: bytes, end: bytes, revision: int) -> AsyncGenerator[WatchResponse, None]:
        """Yield the changes of the keys from `begin` to `end`, from a revision on. Raises `EtcdError`."""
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
            raise EtcdError(self._describe(error)) from error
        raise EtcdError(str(_error(_decode_error(rest), response.status)) if rest else "it ended a watch")

    def _describe(self, error: Exception) -> str:
        if isinstance(error, httpcore2.TimeoutException):
            return f"it does not respond within {self._options.timeout:g} s"
        return f"it cannot be reached: {str(error) or type(error).__name__}"


class _FailoverError(EtcdError):
    """A failure that another endpoint may not have."""


def _decode_response(content: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=kind, strict=False)
    except msgspec.MsgspecError as error:
        raise _FailoverError(f"the endpoint is not etcd, or is older than 3.4: {error}") from error


def _watched(line: bytes) -> WatchResponse:
    seen = msgspec.json.decode(line, type=StreamLine, strict=False)
    if seen.result is None:
        raise EtcdError(f"it refused a watch: {seen.error}")
    if seen.result.canceled and not seen.result.compact_revision:
        raise EtcdError(_meaning(seen.result.cancel_reason or "it ended a watch"))
    return seen.result


def _decode_error(content: bytes) -> ErrorResponse:
    try:
        return msgspec.json.decode(content, type=ErrorResponse)
    except msgspec.MsgspecError:
        return ErrorResponse(message=content[:200].decode(errors="replace"))


def _error(failure: ErrorResponse, status: int) -> EtcdError:
    text = _meaning(failure.message or failure.error or f"it answered {status}")
    return _FailoverError(text) if failure.code == UNAVAILABLE else EtcdError(text)


def _meaning(text: str) -> str:
    return next((f"{words} ({text})" for known, words in MEANINGS.items() if known in text), text)
