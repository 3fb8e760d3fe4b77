"""The client for applications: requests over HTTP, and health checks over HTTP, TCP, gRPC or by a local command."""

import shlex
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from string import punctuation
from subprocess import DEVNULL, STDOUT
from urllib.parse import quote, urlsplit

import anyio
import httpcore2
import httpx2

from mpreg_applications.grpc import health_request, health_status
from mpreg_applications.network import Network
from mpreg_applications.statuses import status_error
from mpreg_core import REQUEST_BYTES_MAX, Call, OverloadedError, PayloadTooLargeError, UnavailableError
from mpreg_core.sockets import connections_max

CONNECTIONS_MAX = 1024
"""Requests in flight to one endpoint, if the process may open enough files. More are refused."""

IDLE_MAX, IDLE_S = 100, 1.5
"""Idle connections to one endpoint, and their keep-alive time. Common servers close theirs after 2 to 5 s."""

OUTPUT_BYTES_MAX = 4096
GRPC_RESPONSE_BYTES_MAX = 64
_PLAIN = punctuation.replace("%", "")


@dataclass(slots=True)
class Pool:
    """The connections to one endpoint, and its requests in flight."""

    client: httpx2.AsyncClient
    active: int = 0


class ApplicationCaller:
    """Implements `Caller`. Redirects are not followed, and the shell's proxies are not used.

    `networks` are those in which applications may be; see `Network`. Each endpoint has a pool of its own, so a slow
    application blocks neither another one, nor a health check.
    """

    def __init__(self, networks: Sequence[str]) -> None:
        self._network = Network(networks)
        # A connection writes its HTTP version into the context, so each version has its own.
        self._tls = {http2: httpx2.create_ssl_context(trust_env=False) for http2 in (False, True)}
        self._active_max = connections_max(CONNECTIONS_MAX)
        self._pools: dict[str, Pool] = {}
        self._unused: dict[str, float] = {}  # since when a pool has had no request, the oldest first
        self._retry_client = self._client(idle=0)
        self._http_checks = self._client()
        # Each check connects anew, because a server that accepts no connections is unhealthy.
        self._grpc_checks = self._client(idle=0, http2=True)
        self._checks: dict[str, Callable[[str], Awaitable[str]]] = {
            "http": self._http,
            "https": self._http,
            "tcp": self._tcp,
            "grpc": self._grpc,
            "grpcs": self._grpc,
            "command": _command,
        }

    def _client(self, *, idle: int | None = None, http2: bool = False) -> httpx2.AsyncClient:
        """Return a client that keeps up to `idle` connections alive, and makes no request wait for one.

        It has no timeout, because the node cancels what takes too long.
        """
        transport = httpx2.AsyncHTTPTransport(verify=self._tls[http2], trust_env=False)
        transport._pool = httpcore2.AsyncConnectionPool(  # httpx2 has no public way to set the network backend
            ssl_context=self._tls[http2],
            max_connections=None,
            max_keepalive_connections=idle,
            keepalive_expiry=IDLE_S,
            http1=not http2,
            http2=http2,
            network_backend=self._network,
        )
        return httpx2.AsyncClient(timeout=None, trust_env=False, transport=transport)

    async def post(self, call: Call) -> tuple[str, bytes]:
        """See `Caller`."""
        await self._close_unused()
        pool = self._pools.get(call.address) or self._pools.setdefault(call.address, Pool(self._client(idle=IDLE_MAX)))
        if pool.active >= self._active_max:
            raise OverloadedError(f"{call.address} has {pool.active} requests in flight, which is the limit")
        pool.active += 1
        self._unused.pop(call.address, None)
        try:
            response = await self._send(pool.client, call)
            try:
                body = await _bounded(response)
            finally:
                await response.aclose()
        finally:
            pool.active -= 1
            if not pool.active:
                self._unused[call.address] = anyio.current_time()
        if body is None:
            raise PayloadTooLargeError(f"expected a response of at most {REQUEST_BYTES_MAX} bytes")
        if not response.is_success:
            raise status_error(call.address, response.status_code, response.headers, body)
        return response.headers.get("content-type", ""), body

    async def _send(self, client: httpx2.AsyncClient, call: Call) -> httpx2.Response:
        """Return the head of the response. If a reused connection breaks, retry an idempotent request once."""
        has_connected = False

        async def trace(event: str, _: object) -> None:
            nonlocal has_connected
            has_connected = has_connected or event == "connection.connect_tcp.started"

        extensions = {"trace": trace} if call.idempotent else None
        request = client.build_request(
            "POST", call.address, content=call.content, headers=_headers(call), extensions=extensions
        )
        try:
            return await client.send(request, stream=True)
        except httpx2.ConnectError as error:
            raise UnavailableError(f"{call.address} cannot be reached: {error}") from error
        except (httpx2.ReadError, httpx2.WriteError, httpx2.RemoteProtocolError):
            if has_connected or not call.idempotent:
                raise
        return await self._retry_client.send(request, stream=True)

    async def _close_unused(self) -> None:
        """Close idle pools. A pool expires its connections only when it is used, and its application may be gone."""
        while self._unused:
            address, since = next(iter(self._unused.items()))
            if anyio.current_time() - since < IDLE_S:
                return
            del self._unused[address]
            await self._pools.pop(address).client.aclose()

    async def check(self, address: str) -> str:
        """See `Caller`."""
        try:
            return await self._checks[address.partition(":")[0]](address)
        except httpx2.HTTPError as error:
            return _reason(error)

    async def _http(self, url: str) -> str:
        async with self._http_checks.stream("GET", url) as response:
            return "" if response.is_success else f"expected a status of 2xx, got {response.status_code}"

    async def _grpc(self, address: str) -> str:
        """Call grpc.health.v1.Health/Check. An empty service name checks the whole server."""
        parts = urlsplit(address)
        url = f"http{'s' if parts.scheme == 'grpcs' else ''}://{parts.netloc}/grpc.health.v1.Health/Check"
        headers = {"content-type": "application/grpc", "te": "trailers"}
        request = health_request(parts.path.strip("/"))
        response_body = b""
        async with self._grpc_checks.stream("POST", url, content=request, headers=headers) as response:
            async for part in response.aiter_raw():  # exhaust it: trio warns of an abandoned generator
                response_body = (response_body + part)[:GRPC_RESPONSE_BYTES_MAX]
        status = health_status(response_body, response.headers)
        return "" if status == "SERVING" else f"expected SERVING, got {status}"

    async def _tcp(self, address: str) -> str:
        parts = urlsplit(address)
        connection = await self._network.connect_tcp(parts.hostname or "", parts.port or 0)
        await connection.aclose()
        return ""

    async def close(self) -> None:
        """Close the connections."""
        for client in (
            self._retry_client,
            self._http_checks,
            self._grpc_checks,
            *(it.client for it in self._pools.values()),
        ):
            await client.aclose()


def _headers(call: Call) -> dict[str, str]:
    headers = {
        "content-type": call.media_type,
        "x-mpreg-service": quote(call.service, safe=_PLAIN),  # any text may come, and a header holds ASCII alone
        "x-mpreg-request": quote(call.id, safe=_PLAIN),
    }
    if call.trace.isascii() and call.trace.isprintable() and call.trace:
        headers["traceparent"] = call.trace
    return headers


async def _bounded(response: httpx2.Response) -> bytes | None:
    """Read the body. Return None if it is over the limit."""
    if int(response.headers.get("content-length", 0)) > REQUEST_BYTES_MAX:
        return None
    body = bytearray()
    size = 0
    async for part in response.aiter_bytes():  # exhaust it: not every backend can abandon the stream
        size += len(part)
        if size <= REQUEST_BYTES_MAX:
            body += part
    return bytes(body) if size <= REQUEST_BYTES_MAX else None


def _reason(error: BaseException) -> str:
    """Describe an error of httpx2, by the text of its cause if it has none of its own."""
    cause = error
    while not str(cause) and (next_one := cause.__cause__ or cause.__context__):
        cause = next_one
    return f"{type(error).__name__}: {cause}".rstrip(": ")


async def _command(address: str) -> str:
    words = shlex.split(address.partition(":")[2])
    output = b""
    with anyio.CancelScope(shield=True):  # a time-out during the start would leave the process and its pipe open
        process = await anyio.open_process(words, stdin=DEVNULL, stderr=STDOUT)
    async with process:
        assert process.stdout is not None
        async for part in process.stdout:  # to its end, else the command would wait for a reader
            output += part[: OUTPUT_BYTES_MAX - len(output)]
        code = await process.wait()
    return f"exit code {code}: {output.decode(errors='replace').strip()}".rstrip(": ") if code else ""
