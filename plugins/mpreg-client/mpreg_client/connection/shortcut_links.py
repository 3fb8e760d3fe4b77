"""A client's shortcuts: connections to the hubs that serve its steady flows.

The client's own hub offers the route, and renews it each second. So a client that has lost its hub, or its access
there, has no shortcuts. The other hub authenticates the client as it does any other.
"""

import time
from collections.abc import Callable, Sequence
from functools import partial

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct

from mpreg_client.connection.hub_selection import HubSelector
from mpreg_client.connection.link import BrokenLinkError, Link
from mpreg_client.connection.pending_calls import PendingCalls
from mpreg_client.shortcuts.flow import LEASE_NS, Flow, Upstream
from mpreg_client.shortcuts.keepalive import TICK_NS, Keepalive
from mpreg_client.wire.frames import (
    Answer,
    CancelRequest,
    ClientRequest,
    ClientWelcome,
    FindShortcut,
    HubShare,
    InstanceScope,
    MoveOn,
    Part,
    Pong,
    ShortcutOffer,
)
from mpreg_client.wire.outcomes import HUB_LOST, error_at
from mpreg_core.errors import MpregError
from mpreg_core.limits import FLOWS_MAX, SHORTCUTS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, seconds

PENDING_NS = 200 * NS_PER_MS
"""Delay before the client asks again for a route that its hub is still resolving."""


class HubPath(Keepalive):
    """The path to one hub. `link` is its connection while it is up. Cancelling `scope` closes the connection."""

    def __init__(self, hub: str, endpoint: Endpoint | None) -> None:
        super().__init__()
        self.hub = hub
        self.endpoint = endpoint
        self.link: Link | None = None
        self.scope: anyio.CancelScope | None = None


ClientUpstream = Upstream[HubPath, InstanceScope]


class ClientFlow(Flow[HubPath, InstanceScope]):
    """A flow, and the last offer for it."""

    offer = ShortcutOffer("")
    reported_ns = 0  # the end of the last suspension that the hub knows of


class ClientShortcuts:
    """The flows by service, and the paths to other hubs. `home` returns the link to the client's own hub.

    `run` must be running.
    """

    def __init__(self, selector: HubSelector, calls: PendingCalls, home: Callable[[], Link | None]) -> None:
        self._selector = selector
        self._calls = calls
        self._home = home
        self.flows: dict[str, ClientFlow] = {}
        self._paths: dict[tuple[str, Endpoint], HubPath] = {}
        self._home_path = HubPath("", None)
        self._federation = ""
        self._has_paths = anyio.Event()

    def on_forwarded(self, service: str) -> None:
        """Begin a flow, because the hub has forwarded a request for a service to another node."""
        if self._home() is None:
            return
        now_ns = time.monotonic_ns()
        if len(self.flows) >= FLOWS_MAX:
            self.flows = {name: flow for name, flow in self.flows.items() if flow.review_ns > now_ns}
        if len(self.flows) < FLOWS_MAX:
            self.flows[service] = ClientFlow(now_ns)

    def pick(self, service: str, flow: ClientFlow, now_ns: int) -> ClientUpstream | None:
        """Return the upstream of a request, or None if the client's own hub is to route it."""
        if now_ns >= flow.review_ns and flow.review(now_ns) and (home := self._home()) is not None:
            home.put(FindShortcut(0, service, flow.reason))
        upstream = flow.pick(now_ns)
        if upstream is None and flow.reported_ns != flow.resume_ns and (home := self._home()) is not None:
            flow.reported_ns = flow.resume_ns  # else the hub's own shortcut would have to find the outlier again
            home.put(FindShortcut(0, service, flow.reason, is_suspended=True))
        return upstream

    def on_offer(self, offer: ShortcutOffer) -> None:
        """Handle a response of the client's own hub."""
        flow, now_ns = self.flows.get(offer.service), time.monotonic_ns()
        if flow is None or now_ns < flow.resume_ns:
            return
        if offer.hubs:
            self._federation = offer.federation
            flow.offer, flow.has_others, flow.until_ns = offer, offer.has_others, now_ns + LEASE_NS
            self._choose(flow, now_ns)
        else:
            flow.drop(offer.reason)
            if offer.is_pending:
                flow.review_ns = min(flow.review_ns, now_ns + PENDING_NS)

    def reset(self) -> None:
        """Forget all flows, because the client has left its hub. Their paths close when they are idle."""
        self.flows = {}
        self._home_path = HubPath("", None)

    def _choose(self, flow: ClientFlow, now_ns: int) -> None:
        """Take the offered route if all of its paths are good. A part of it would upset the shares."""
        home, offer = self._home(), flow.offer
        if home is None or now_ns >= flow.until_ns:
            return
        if offer.needs_tls and not self._selector.has_tls:
            flow.use_tree("the hubs encrypt their traffic, and the client has no TLS")
            return
        upstreams, objection = [], ""
        for share in offer.hubs:
            path = self._path_to(share, home, now_ns)
            if path is None:
                objection = f"the client is at its limit of {SHORTCUTS_MAX} shortcuts"
                break
            if path.endpoint is not None:
                objection = objection or path.objection(path.hub, home.rtt_ns + share.tree_rtt_us * 1000)
            upstreams.append(ClientUpstream(share.scope.hub, share.region, share.share, path, share.scope))
        if objection:
            flow.use_tree(objection)
        else:
            flow.use(upstreams)

    def _choose_all(self) -> None:
        for flow in self.flows.values():
            self._choose(flow, time.monotonic_ns())

    def _path_to(self, share: HubShare, home: Link, now_ns: int) -> HubPath | None:
        if share.scope.hub == home.hub:
            self._home_path.link = home
            return self._home_path
        key = share.scope.hub, Endpoint(share.host, share.port)
        if key not in self._paths:
            if len(self._paths) >= SHORTCUTS_MAX:
                return None
            self._paths[key] = HubPath(*key)
            self._has_paths.set()
        self._paths[key].wanted_ns = now_ns
        return self._paths[key]

    # connections

    async def run(self) -> None:
        """Open, probe and close the paths, until cancelled."""
        async with anyio.create_task_group() as tasks:
            while True:
                await self._has_paths.wait()
                while self._paths:
                    for key, path in tuple(self._paths.items()):
                        self._tick(key, path, tasks)
                    await anyio.sleep(seconds(TICK_NS))
                self._has_paths = anyio.Event()

    def _tick(self, key: tuple[str, Endpoint], path: HubPath, tasks: TaskGroup) -> None:
        now_ns = time.monotonic_ns()
        if path.is_idle(now_ns):
            del self._paths[key]
            self._close(path)
            return
        due = path.tick(now_ns)
        if due == "lost":
            self._lose(path, "it does not respond")
        elif due == "probe" and path.link is not None:
            path.link.ping()
        elif due == "probe":
            path.scope = anyio.CancelScope()
            tasks.start_soon(self._connect, path, path.scope)

    def _lose(self, path: HubPath, trouble: str) -> None:
        """End the idempotent calls on a silent path, so that they are retried. The others may still get a reply."""
        link = path.link
        self._retire(path, trouble)
        if link is None:
            return
        link.discard_at_close()
        for waiting in self._calls.of(link):
            if waiting.again and isinstance(waiting.message, ClientRequest):
                link.put(CancelRequest(waiting.message.number))  # it may still arrive
                waiting.end(error_at(HUB_LOST, path.hub))

    def _retire(self, path: HubPath, trouble: str) -> None:
        path.fail(time.monotonic_ns(), trouble)
        self._close(path)
        self._choose_all()

    def _close(self, path: HubPath) -> None:
        """Abort a dial, or have the connection close once its calls have ended."""
        if path.link is not None:
            path.link.left.set()
        elif path.scope is not None:
            path.scope.cancel()
        path.link = path.scope = None

    async def _connect(self, path: HubPath, scope: anyio.CancelScope) -> None:
        assert path.endpoint is not None
        home = self._home()
        with scope:
            try:
                link = await self._selector.shortcut(
                    path.hub, path.endpoint, self._federation, home.hub if home else ""
                )
            except (BrokenLinkError, MpregError) as error:
                if path.scope is scope:
                    self._retire(path, error.message if isinstance(error, MpregError) else str(error))
                return
            await self._use(path, link, scope)

    async def _use(self, path: HubPath, link: Link, scope: anyio.CancelScope) -> None:
        """Run a connection until it breaks, or until it is retired and its calls have ended."""
        try:
            if path.scope is not scope:  # it was given up during the handshake
                return
            path.link = link
            path.on_probe_reply(time.monotonic_ns())
            path.rtt_ns = link.rtt_ns
            self._choose_all()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._finish, link)
                await link.run(tasks, partial(self._on_messages, path, link))
        except* BrokenLinkError as broken:
            if path.link is link:
                self._retire(path, str(broken.exceptions[0]))
        finally:
            for waiting in self._calls.of(link):
                waiting.end(error_at(HUB_LOST, link.hub))
            await link.close()

    async def _finish(self, link: Link) -> None:
        await link.left.wait()
        while self._calls.of(link):
            self._calls.go_away(link)
            await anyio.sleep(seconds(TICK_NS))
            link.ping()  # the hub ends a silent session
        raise BrokenLinkError(f"the client disconnected from {link.hub}")

    def _on_messages(self, path: HubPath, link: Link, messages: Sequence[Struct]) -> None:
        is_current = path.link is link
        path.is_heard = path.is_heard or is_current
        for message in messages:
            if isinstance(message, Answer):
                self._calls.answer(message)
            elif isinstance(message, Part) and isinstance(message.call, int):
                self._calls.on_part(link, message.call, message)
            elif isinstance(message, ClientWelcome):
                raise BrokenLinkError(message.message)
            elif isinstance(message, Pong) and not message.known:
                raise BrokenLinkError("the hub no longer has this client's session")
            elif isinstance(message, Pong) and is_current:
                link.on_pong(message)
                path.on_probe_reply(time.monotonic_ns())
            elif isinstance(message, MoveOn) and path.link is link:
                self._retire(path, "it drains, or the token expires")
