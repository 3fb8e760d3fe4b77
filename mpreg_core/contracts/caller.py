"""Callers: how a hub speaks to registered applications, which are no members of the federation."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import Protocol

from mpreg_core.api.clusters import ClusterStatus
from mpreg_core.api.headers import NO_HEADERS
from mpreg_core.api.identity import Principal

Polled = tuple[ClusterStatus, str] | tuple[ClusterStatus, str, list[str]]
"""The status and the output of a health check, and for a model server the names of its models."""


@dataclass(frozen=True, slots=True)
class Call:
    """A request for an application.

    - `address`: the endpoint with which the application registered.
    - `service`, `id`: the requested service, and the request's own id.
    - `media_type`: `application/json`, or `application/octet-stream` for bytes.
    - `trace`: the W3C `traceparent` of the caller. It may be empty or malformed.
    - `idempotent`: the application may get the request twice.
    - `deadline`: when the caller stops waiting, by `anyio.current_time()`. Send nothing after it.
    - `identity`: the verified caller, or None.
    - `headers`: the caller's, already validated. `to_http` gives their names in HTTP.
    - `priority`: the request's. 0 is the default, and a higher one is more important.
    """

    address: str
    service: str
    id: str
    media_type: str
    content: bytes
    trace: str = ""
    idempotent: bool = False
    deadline: float = inf
    identity: Principal | None = None
    headers: Mapping[str, str] = NO_HEADERS
    priority: int = 0


class Caller(Protocol):
    """A protocol client for registered applications. The core cancels a call that takes too long.

    A caller that is slow to start may also have `async def prepare(self)`. The hub awaits it before each health check,
    outside of the check's timeout.

    It may also have `async def poll(self, check: HealthCheck)`, which returns `Polled`. That runs each of
    `Cluster.checks`. Without it, `check` gets only their address. `check.status` is the last result.
    """

    async def post(self, call: Call) -> tuple[str, bytes] | tuple[str, bytes, Mapping[str, str]]:
        """Post a request, and return the response's media type, its content, and optionally the reply's headers.

        Raises `UnavailableError` if the application certainly did not get the request: the hub then retries at another
        instance. The same holds for `OverloadedError`, which does not count against the application's health. After any
        other error, the application may have acted, unless it is a definite `RequestTimeoutError`.

        An error's `status`, `body` and `retry_after_s` reach the caller. A `HandlerError` with a status of 4xx is an
        answer: it is not retried, and is no failure of the application.
        """

    async def check(self, address: str) -> str:
        """Run an application's health check. Return the failure, or an empty string if it is healthy."""

    async def close(self) -> None:
        """Close all connections. The node stops."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerSpec:
    """A caller.

    - `name`: lower case, digits, `_`, `-`.
    - `summary`: one line for `mpreg plugins list`.
    - `schemes`: the URL schemes that it supports, such as `http`. Requests are posted to `http` and `https`
      addresses only. A check may have any scheme.
    - `create`: builds the caller for a hub that allows these networks, as `hubs.application_networks` has them. A node
      does this when it needs the caller for the first time.
    - `has_headers`: it delivers `Call.headers`. Otherwise the hub refuses a request that has some.
    """

    name: str
    summary: str
    schemes: tuple[str, ...]
    create: Callable[[Sequence[str]], Caller]
    has_headers: bool = False
