"""Health checks over HTTP, TCP or gRPC, of a model server, or by a local command.

Each check connects anew, because a server that accepts no connections is unhealthy.
"""

import shlex
from contextlib import aclosing, suppress
from http import HTTPStatus
from http.client import responses
from subprocess import DEVNULL, STDOUT
from urllib.parse import SplitResult, urljoin, urlsplit

import anyio

from mpreg_applications.http1 import FAILED, Connection, Url
from mpreg_applications.models import poll_models
from mpreg_applications.network import Network, Trust, reason_of
from mpreg_core import CHECK_OUTPUT_BYTES_MAX, MODEL_SCHEMES, ClusterStatus, HealthCheck, Polled

REQUESTS_MAX = 10
"""Of one check, with its redirects."""

BODY_S = 0.25
"""Time that a check waits for the body. The status decides alone."""

KEEPS_METHOD = {301: False, 302: False, 303: False, 307: True, 308: True}
OF_ONE_HOST = ("authorization", "cookie", "host")
"""These headers do not follow a redirect to another host."""


async def failure_of(network: Network, check: HealthCheck) -> str:
    """Run a check that only passes or fails. Return the failure, or an empty string."""
    try:
        match check.address.partition(":")[0]:
            case "command":
                return await _command(check.address)
            case "tcp":
                parts = urlsplit(check.address)
                await (await network.connect(parts.hostname or "", parts.port or 0)).aclose()
                return ""
            case "grpc" | "grpcs":
                from mpreg_applications.grpc import check_grpc  # few hubs need HTTP/2

                return await check_grpc(network, check.address, _trust_of(check))
            case kind if kind in MODEL_SCHEMES:
                status, output, *_ = await poll(network, check)
                return "" if status == "healthy" else output
        async with aclosing(await Url(check.address).connect(network)) as connection:
            await connection.request("GET", {})
    except FAILED as error:
        return reason_of(error)
    return "" if 200 <= connection.status < 300 else f"expected a status of 2xx, got {connection.status}"


async def poll(network: Network, check: HealthCheck) -> Polled:
    """See `Caller`."""
    kind, _, rest = check.address.partition(":")
    try:
        if kind in ("http", "https"):
            return await _http(network, check)
        if kind in MODEL_SCHEMES:
            return await poll_models(network, check, _trust_of(check))
    except (*FAILED, ValueError) as error:
        return "unhealthy", reason_of(error)
    if failure := await failure_of(network, check):
        return "unhealthy", failure
    return "healthy", f"TCP connect {rest.removeprefix('//')}: Success" if kind == "tcp" else "passed"


def _trust_of(check: HealthCheck) -> Trust:
    return Trust(not check.tls_skip_verify, check.tls_server_name)


async def _http(network: Network, check: HealthCheck) -> tuple[ClusterStatus, str]:
    address, method, headers, content = check.address, check.method, check.headers, check.body.encode()
    for _ in range(REQUESTS_MAX):
        async with aclosing(await Url(address).connect(network, _trust_of(check))) as connection:
            await connection.request_with(method, headers, content)
            location = connection.headers.get("location")
            if not (check.follow_redirects and location and connection.status in KEEPS_METHOD):
                return await _result(check, connection)
        before, address = urlsplit(address), urljoin(address, location)
        after = urlsplit(address)
        if after.scheme not in ("http", "https") or not after.hostname:
            return "unhealthy", f"expected a redirect to an HTTP URL, got {location!r:.200}"
        if check.stays_at_address and _origin(after) != _origin(before):
            return "unhealthy", f"expected no redirect to another host or port, got one to {_origin(after):.200}"
        if after.netloc != before.netloc:
            dropped = ("host",) if after.hostname == before.hostname else OF_ONE_HOST
            headers = tuple(it for it in headers if it[0].lower() not in dropped)
        if not KEEPS_METHOD[connection.status]:
            method, content = "HEAD" if method == "HEAD" else "GET", b""
    return "unhealthy", f"stopped after {REQUESTS_MAX} redirects"


def _origin(url: SplitResult) -> str:
    return f"{url.scheme}://{url.netloc.rpartition('@')[2].lower()}"


async def _result(check: HealthCheck, connection: Connection) -> tuple[ClusterStatus, str]:
    code, body = connection.status, b""
    left_s = anyio.current_effective_deadline() - anyio.current_time()
    with anyio.move_on_after(min(BODY_S, left_s / 2)), suppress(*FAILED):
        body = await connection.read(CHECK_OUTPUT_BYTES_MAX)
    text = body[:CHECK_OUTPUT_BYTES_MAX].decode(errors="replace")
    output = f"HTTP {check.method} {check.address}: {code} {responses.get(code, '')} Output: {text}"
    if code == HTTPStatus.TOO_MANY_REQUESTS:
        return "degraded", output
    return "healthy" if 200 <= code < 300 else "unhealthy", output


async def _command(address: str) -> str:
    words = shlex.split(address.partition(":")[2])
    output = b""
    with anyio.CancelScope(shield=True):  # a time-out during the start would leave the process and its pipe open
        process = await anyio.open_process(words, stdin=DEVNULL, stderr=STDOUT)
    async with process:
        assert process.stdout is not None
        async for part in process.stdout:  # to its end, else the command would wait for a reader
            output += part[: CHECK_OUTPUT_BYTES_MAX - len(output)]
        code = await process.wait()
    return f"exit code {code}: {output.decode(errors='replace').strip()}".rstrip(": ") if code else ""
