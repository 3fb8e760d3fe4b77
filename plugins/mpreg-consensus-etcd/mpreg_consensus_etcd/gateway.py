"""Client of etcd's JSON gateway: the paths below `/v3` on the client ports.

msgspec encodes bytes as base64 and decodes quoted numbers, as the gateway requires. httpcore2, the layer below httpx2,
takes a third less time for a request.
"""

import ssl
from collections.abc import AsyncGenerator, Mapping
from typing import Annotated, Any

import httpcore2
import msgspec
from msgspec import Meta, Struct

from mpreg_consensus_etcd.network import Network
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import DECODE_ERRORS, read_text_file

OK = 200
PASSWORD_BYTES_MAX = 65_536

MEANINGS = {
    "database space exceeded": "out of space: compact and defragment it, then disarm the NOSPACE alarm",
    "no leader": "it has no leader: start its other members again",
    "request timed out": "it has no quorum, or its disk is slow: start its other members again",
    "permission denied": "this user may not use the keys of the pool: grant it readwrite below the prefix",
    "user name is empty": "it requires authentication: set username and password_file",
    "authentication failed": "it rejected the user name or password",
    "too many requests": "it is overloaded",
    "too many operations": "its limit for a transaction is too low: set --max-txn-ops to 128 or more",
    "request is too large": "its limit for a request is too low: set --max-request-bytes to 1572864 or more",
    "CommonName": (
        "its JSON gateway refuses a client certificate with a common name while authentication is enabled: use a "
        "certificate without a CN, and set username and password_file"
    ),
    "404 page not found": (
        "its JSON gateway is off, or it is older than 3.4: start it with --enable-grpc-gateway, or add "
        "`enable-grpc-gateway: true` to its --config-file"
    ),
    **dict.fromkeys(
        ("connection closed", "remote error: tls", "transport is closing"),
        "its JSON gateway cannot reach its gRPC server: with --client-cert-auth, etcd's own certificate must be valid "
        "for clientAuth, and come from a CA in --trusted-ca-file",
    ),
    "Server disconnected": "it closed the connection: if it requires TLS, use https:// in endpoints",
    **dict.fromkeys(
        ("WRONG_VERSION_NUMBER", "(EOF)", "UNEXPECTED_EOF"),
        "it ended the TLS connection: if it has no TLS, use http:// in endpoints",
    ),
    "CERTIFICATE_VERIFY_FAILED": "its certificate is not trusted: check ca_file, and the names in the certificate",
    **dict.fromkeys(
        ("ALERT_BAD_CERTIFICATE", "ALERT_CERTIFICATE_REQUIRED", "ALERT_UNKNOWN_CA"),
        "it requires a client certificate from a CA that it trusts: check cert_file and key_file",
    ),
}
"""Text of an etcd error -> its cause and remedy."""

STALE_TOKEN = "invalid auth token", "revision of auth store is old", "user name is empty"
"""Errors that a new login fixes: the token has expired, users or roles have changed, or authentication was enabled."""

FAILURES = httpcore2.TimeoutException, httpcore2.NetworkError, httpcore2.ProtocolError, OSError
"""Exceptions for a failed server or network."""

WATCH_IDLE_S = 660.0
"""A watch that is silent for so long is broken: by default, etcd sends a progress notification every ten minutes."""

KEEPALIVE_S = 30.0
"""An idle connection is closed after this time, before a NAT forgets it."""


class EtcdError(Exception):
    """etcd refused, or does not answer."""


class RevisionError(EtcdError):
    """etcd does not have the requested revision: it is compacted, or in the future."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.is_compacted = "compacted" in text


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
    response_txn: TxnResponse | None = None
    response_range: RangeResponse | None = None


class TxnResponse(Struct, frozen=True):
    """Response to a transaction. Each of ours has an operation in both branches."""

    responses: Annotated[tuple[ResponseOp, ...], Meta(min_length=1)]
    header: ResponseHeader = ResponseHeader()
    succeeded: bool = False


class Event(Struct, frozen=True):
    """A key was written or removed."""

    kv: KeyValue
    type: str = "PUT"


class WatchResponse(Struct, frozen=True):
    """A message of a watch."""

    events: tuple[Event, ...] = ()
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""


class ErrorResponse(Struct, frozen=True):
    """An error. Its text has another name in etcd 3.4 than in later versions."""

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
    """HTTP client with failover. `at` is the index of the current endpoint. `watch_bytes` came on the last watch.

    `_token` is None before the login, and empty if etcd has no authentication.
    """

    def __init__(self, options: EtcdOptions) -> None:
        self.at = self.watch_bytes = 0
        self.timeout_s = options.timeout
        self._options = options
        self._endpoints = options.urls()
        self._token: str | None = None
        self._time: dict[str, float | None] = dict.fromkeys(("connect", "read", "write", "pool"), options.timeout)
        self._network = Network(options)
        unused = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # `Network` makes the real one, and httpcore2 must make none
        self._connections = httpcore2.AsyncConnectionPool(
            unused, keepalive_expiry=KEEPALIVE_S, network_backend=self._network
        )

    async def __aenter__(self) -> Gateway:
        await self._connections.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._connections.__aexit__(*error)

    @property
    def connects(self) -> int:
        """The number of connections opened so far."""
        return self._network.connects

    def fail_over(self, at: int) -> None:
        """Leave the endpoint with this index, unless another request has done so."""
        if self.at == at:
            self.at = (at + 1) % len(self._endpoints)

    async def call[T](self, path: str, body: Any, kind: type[T]) -> T:
        """Send a request, and try the next endpoint after any failure. It must be idempotent. Raises `EtcdError`."""
        causes: dict[str, str] = {}
        first = self.at
        for offset in range(len(self._endpoints)):
            at = (first + offset) % len(self._endpoints)
            try:
                return await self._authorized(at, path, body, kind)
            except RevisionError:
                raise
            except EtcdError as error:
                causes[self._endpoints[at]] = str(error)
            self.fail_over(at)
        if len(set(causes.values())) == 1:
            raise EtcdError(causes.popitem()[1])
        raise EtcdError("; ".join(f"{endpoint}: {cause}" for endpoint, cause in sorted(causes.items())))

    async def _authorized[T](self, at: int, path: str, body: Any, kind: type[T]) -> T:
        await self._log_in(at)
        try:
            return await self._post(at, path, body, kind)
        except EtcdError as error:
            if not self._drop_stale_token(error):
                raise
        await self._log_in(at)
        return await self._post(at, path, body, kind)

    def _drop_stale_token(self, error: EtcdError) -> bool:
        is_stale = bool(self._options.username) and any(text in str(error) for text in STALE_TOKEN)
        if is_stale:
            self._token = None
        return is_stale

    async def _log_in(self, at: int) -> None:
        if self._token is not None or not self._options.username:
            return
        try:
            password = read_text_file(self._options.password_file, PASSWORD_BYTES_MAX).strip()
        except (OSError, ValueError) as error:
            raise EtcdError(f"cannot read password_file: {error}") from error
        body = {"name": self._options.username, "password": password}
        try:
            self._token = (await self._post(at, "/v3/auth/authenticate", body, AuthResponse)).token
        except EtcdError as error:
            if "authentication is not enabled" not in str(error):
                raise
            self._token = ""

    async def _post[T](self, at: int, path: str, body: Any, kind: type[T]) -> T:
        try:
            response = await self._connections.request("POST", **self._request(at, path, body, self._time))
        except FAILURES as error:
            raise self._unreachable(error) from error
        if response.status != OK:
            raise _error(response.content, response.status)
        return _decode(response.content, kind)

    def _request(self, at: int, path: str, body: Any, time: Mapping[str, float | None]) -> dict[str, Any]:
        content = msgspec.json.encode(body)
        headers = {
            "accept": "application/json",  # without it, etcd takes its own certificate for that of the caller
            "content-type": "application/json",
            "content-length": str(len(content)),
            "grpc-metadata-hasleader": "true",  # a member without a leader refuses requests, and ends its watches
        }
        if self._token:
            headers["authorization"] = self._token
        url = self._endpoints[at] + path
        return {"url": url, "headers": headers, "content": content, "extensions": {"timeout": time}}

    async def watch(self, begin: bytes, end: bytes, revision: int) -> AsyncGenerator[WatchResponse]:
        """Yield the changes of the keys from `begin` to `end`, from a revision on.

        Raises `EtcdError` when the watch ends. The next request then goes to the next endpoint.
        """
        at, rest, self.watch_bytes = self.at, bytearray(), 0
        body = {"create_request": {"key": begin, "range_end": end, "start_revision": revision, "progress_notify": True}}
        try:
            await self._log_in(at)
            request = self._request(at, "/v3/watch", body, self._time | {"read": WATCH_IDLE_S})
            async with self._connections.stream("POST", **request) as response:
                if response.status != OK:
                    raise _error(await response.aread(), response.status)
                async for data in response.aiter_stream():
                    rest += data
                    self.watch_bytes += len(data)
                    if b"\n" in data:
                        *lines, rest = rest.split(b"\n")
                        for line in lines:
                            yield _watched(line)
            if rest:
                _watched(rest)
            raise EtcdError("it ended a watch")
        except FAILURES as error:
            self.fail_over(at)
            raise self._unreachable(error) from error
        except EtcdError:
            self._token = None  # etcd reports a stale token of a watch as "permission denied"
            self.fail_over(at)
            raise

    def _unreachable(self, error: Exception) -> EtcdError:
        if isinstance(error, httpcore2.TimeoutException):
            return EtcdError(f"it does not respond within {self.timeout_s:g} s")
        return EtcdError(f"it cannot be reached: {_meaning(str(error) or type(error).__name__)}")


def _decode[T](content: bytes | bytearray, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=kind, strict=False)
    except DECODE_ERRORS as error:
        raise EtcdError(f"the endpoint is not etcd, or is older than 3.4: {error}") from error


def _watched(line: bytearray) -> WatchResponse:
    seen = _decode(line, StreamLine)
    if seen.result is None:
        text = seen.error.get("message", seen.error) if isinstance(seen.error, dict) else seen.error
        raise EtcdError(f"it refused a watch: {_meaning(str(text))}")
    if seen.result.canceled and not seen.result.compact_revision:
        raise EtcdError(f"it ended a watch: {_meaning(seen.result.cancel_reason or 'no reason given')}")
    return seen.result


def _error(content: bytes, status: int) -> EtcdError:
    """Return the exception for a response with an error status. A proxy in front of etcd may send any body."""
    try:
        failure = msgspec.json.decode(content, type=ErrorResponse)
        text = failure.message or failure.error or f"HTTP status {status}"
    except DECODE_ERRORS:
        text = f"HTTP status {status}: {' '.join(content[:200].decode(errors='replace').split())}".removesuffix(": ")
    return RevisionError(text) if "mvcc: required revision" in text else EtcdError(_meaning(text))


def _meaning(text: str) -> str:
    return next((f"{words} ({text})" for known, words in MEANINGS.items() if known in text), text)
