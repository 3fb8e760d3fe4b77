"""The context that all handlers share: the node, and the state of the service."""

import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import cast

import anyio
from anyio.abc import TaskGroup

from mpreg_admin_http.bounds import requests_max
from mpreg_admin_http.concurrency import ConcurrencyLimiter
from mpreg_admin_http.federation_events import FederationEvents
from mpreg_admin_http.scrape_targets import ScrapeTargets
from mpreg_admin_http.sse import Streams
from mpreg_admin_http.traffic import Traffic
from mpreg_client.queues import QueueChannel
from mpreg_client.state import KeyValueBase
from mpreg_core import ANYBODY, ForbiddenError, Identity, MpregError, NodeApi, ServiceContext, UnavailableError
from mpreg_node.security.tokens import FileAuthenticator

_log = logging.getLogger(__name__)

SETTLE_S = 1.0
KEYS_WAIT_S = 3.0
"""How long a request waits for a running fetch of the identity provider's keys."""

KEYS_POLL_S = 0.02


@dataclass(slots=True)
class Backend:
    """The state of one running service. `stopping` is set when it must end; `tasks` live as long as it does."""

    context: ServiceContext
    tasks: TaskGroup
    stopping: anyio.Event = field(default_factory=anyio.Event)
    streams: Streams = field(default_factory=Streams)
    traffic: Traffic = field(default_factory=Traffic)
    limiter: ConcurrencyLimiter = field(default_factory=lambda: ConcurrencyLimiter(requests_max()))
    turns: anyio.Lock = field(default_factory=anyio.Lock)
    federation_events: FederationEvents = field(default_factory=FederationEvents)
    queues: QueueChannel = field(init=False)
    scrape_targets: ScrapeTargets = field(init=False)

    def __post_init__(self) -> None:
        self.queues = QueueChannel(lambda *given, **named: self.node.request(*given, **named))
        self.scrape_targets = ScrapeTargets(self.context.node)

    @property
    def keys(self) -> KeyValueBase:
        """The node's `state`, with the calls of leases."""
        return cast("KeyValueBase", self.node.state)

    @property
    def node(self) -> NodeApi:
        """The node."""
        return self.context.node

    async def turn(self) -> None:
        """Yield to other tasks. Long responses are built in small parts, one at a time, so that the node runs in
        between.
        """
        async with self.turns:
            await anyio.lowlevel.checkpoint()

    def identify(self, headers: Mapping[str, str], certificate: Mapping[str, object] | None = None) -> Identity:
        """Authenticate the caller by its bearer token (RFC 6750, 2.1), or by its certificate if there is no token.

        Raises `UnauthenticatedError`, `ForbiddenError`, and `UnavailableError` if the token's key is not known yet.
        """
        authenticator = self.context.authenticator
        if authenticator is None:
            return ANYBODY
        if certificate and "authorization" not in headers and self.context.tls is not None:
            shown = self.context.tls.identify(certificate)
            if shown is not None and not shown.is_node and not self.is_revoked(shown):  # a node is never a client
                return shown
        scheme, _, token = headers.get("authorization", "").partition(" ")
        return authenticator.identify(token.strip() if scheme.lower() == "bearer" else "", _wall_ms())

    async def identify_after_fetch(self, headers: Mapping[str, str]) -> Identity:
        """As `identify`, but wait for a running fetch of keys: the first token after a key rotation is accepted."""
        with anyio.move_on_after(KEYS_WAIT_S):
            await self._fetch_ended()
            with suppress(UnavailableError):
                return self.identify(headers)
            await self._fetch_ended()  # the first one may have begun before the rotation
        return self.identify(headers)

    async def _fetch_ended(self) -> None:
        authenticator = self.context.authenticator
        while isinstance(authenticator, FileAuthenticator) and authenticator.is_fetching:
            await anyio.sleep(KEYS_POLL_S)

    def is_revoked(self, identity: Identity, certificate: Mapping[str, object] | None = None) -> bool:
        """True if the token or the certificate of an authenticated caller has been revoked since."""
        if certificate and self.context.tls is not None:
            try:
                self.context.tls.identify(certificate)
            except ForbiddenError:
                return True
        authenticator = self.context.authenticator
        return authenticator is not None and authenticator.is_revoked(identity, _wall_ms())

    async def launch(self, command: Callable[[], Awaitable[None]]) -> None:
        """Begin a command that may take long (a drain waits for running requests); it outlives the call.

        Raises the command's error if it comes within `SETTLE_S`; a later one is logged.
        """
        ended = anyio.Event()
        errors: list[MpregError] = []

        async def run() -> None:
            try:
                await command()
            except MpregError as error:
                if waited.cancel_called:
                    _log.error(
                        "a command that was started over HTTP failed",
                        extra={"event": "HttpFailed", "error": str(error)},
                    )
                errors.append(error)
            finally:
                ended.set()

        with anyio.move_on_after(SETTLE_S) as waited:
            self.tasks.start_soon(run)
            await ended.wait()
        if ended.is_set() and errors:
            raise errors[0]


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
