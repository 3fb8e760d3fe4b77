"""The context that all handlers share: the node, and the state of the service."""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, cast
from weakref import WeakKeyDictionary

import anyio
from anyio.abc import TaskGroup

from mpreg_admin_http.asgi.concurrency import ConcurrencyLimiter
from mpreg_admin_http.asgi.sse import Streams
from mpreg_admin_http.bounds import requests_max
from mpreg_admin_http.federation_events import FederationEvents
from mpreg_admin_http.metrics.scrape_targets import ScrapeTargets
from mpreg_admin_http.metrics.traffic import Traffic
from mpreg_admin_http.watch_views import WatchViews
from mpreg_client.keys.base import KeyValueBase
from mpreg_client.queues.queue import QueueChannel
from mpreg_core import ANYBODY, MpregError, NodeApi, ServiceContext
from mpreg_node import Access, Authentication

_log = logging.getLogger(__name__)

SETTLE_S = 1.0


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
    traffic_summaries: WeakKeyDictionary[object, Any] = field(default_factory=WeakKeyDictionary)  # by gathered calls
    watch_views: WatchViews = field(default_factory=WatchViews)
    authentication: Authentication = field(init=False)
    anybody: Access = field(init=False)
    queues: QueueChannel = field(init=False)
    scrape_targets: ScrapeTargets = field(init=False)

    def __post_init__(self) -> None:
        self.authentication = Authentication(self.context)
        self.anybody = self.authentication.access(ANYBODY, "http")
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
