"""Callers: how a hub speaks to registered applications, which are no members of the federation."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class Call:
    """A request for an application.

    - `address`: the endpoint with which the application registered.
    - `service`, `id`: the service that is asked, and the request's own id.
    - `media_type`: `application/json`, or `application/octet-stream` for bytes.
    - `trace`: the W3C `traceparent` of whoever asks. It may be empty, or any text.
    - `idempotent`: the application may get the request twice.
    """

    address: str
    service: str
    id: str
    media_type: str
    content: bytes
    trace: str = ""
    idempotent: bool = False


class Caller(Protocol):
    """Speaks to applications. The core cancels a call that takes too long."""

    async def post(self, call: Call) -> tuple[str, bytes]:
        """Post a request; gives the answer's media type and its content.

        Raises `UnavailableError` if the application certainly did not get the request: then another one is asked. So
        it is after `OverloadedError`, which does not count against the application's health. After any other error, the
        application may have acted.
        """

    async def check(self, address: str) -> str:
        """Ask an application how it is; gives what is wrong, or an empty text."""

    async def close(self) -> None:
        """Close all connections. The node stops."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CallerSpec:
    """A caller.

    - `name`: lower case, digits, `_`, `-`.
    - `summary`: one line for `mpreg plugins list`.
    - `schemes`: how the addresses begin that it speaks to, such as `http`. Requests are posted to `http` and `https`
      addresses only. A check may have any scheme.
    - `create`: builds the caller for a hub that allows these networks, as `hubs.application_networks` has them. A node
      does this when it needs the caller for the first time.
    """

    name: str
    summary: str
    schemes: tuple[str, ...]
    create: Callable[[Sequence[str]], Caller]
