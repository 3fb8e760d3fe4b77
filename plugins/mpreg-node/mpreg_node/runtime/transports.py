"""Transport multiplexer: the socket transport, and the relays that some pools use instead.

A relay goes through a shared medium, such as a broker, to which anybody may write. So its frames are sealed with the
keys of the federation, and only those of nodes are accepted.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, cast

import anyio
from anyio.abc import TaskGroup, TaskStatus
from msgspec import Struct

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.failure_detector import Trouble
from mpreg_core.contracts.members import Address, Member
from mpreg_core.contracts.transport import FrameSink, Transport
from mpreg_core.errors import MpregError, TransportError
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameError, decode_frame
from mpreg_core.ids import PLANES, Lane, Plane, PoolTier
from mpreg_core.limits import WAYS_MAX
from mpreg_core.names import Endpoint

if TYPE_CHECKING:
    from mpreg_node.runtime.driver import Driver


@dataclass(slots=True, eq=False)
class Relay:
    """The transport that the pools of these tiers have as their own. `trouble` says why it reaches nobody.

    Without `tiers` it only listens: a pool tries it, or has just left it.
    """

    name: str
    tiers: tuple[PoolTier, ...]
    transport: Transport
    options: Struct | None = None
    trouble: str = ""


class Transports:
    """Implements `Transport`. `address_of` gives the node's address from the endpoints that are bound.

    A member is reached by its pool's own transport if its record says that it listens there, and else over sockets. So
    a pool may change its transport one member after the other. To anybody else, the relays are tried first, because
    they know at once who is there.
    """

    def __init__(
        self, sockets: Transport, relays: Sequence[Relay], address_of: Callable[[Mapping[Plane, Endpoint]], Address]
    ) -> None:
        self.sockets = sockets
        self.relays = list(relays)
        self._leading = [relay for relay in relays if relay.tiers]
        self._address_of = address_of
        self._routes: dict[Endpoint, Transport] = {}
        self._driver: Driver  # these three are there while it serves
        self._known_as: Mapping[Plane, Endpoint]
        self.tasks: TaskGroup

    @property
    def change(self) -> Callable[[Struct], None]:
        """See `Transport`. The options of relays do not change while a node runs."""
        return self.sockets.change

    @property
    def send_now(self) -> Callable[[Endpoint, Plane, Sequence[bytes]], bool]:
        """See `Transport`. Without relays it is that of the sockets, so it takes no longer."""
        return self._send_now if self._leading else self.sockets.send_now

    def learn(self, changed: Member) -> None:
        """Drop the cached routes to a member whose record has changed."""
        address = changed.address
        for plane in PLANES:
            self._routes.pop(Endpoint(address.host, address.port(plane)), None)

    def way(self, to: Endpoint) -> Transport | None:
        """Return the transport for an endpoint. None if no present member is there: it may return on another one."""
        if not self._leading:
            return self.sockets
        found = self._routes.get(to)
        if found is None:
            for stack, member in self._driver.core.state.members_at(to):
                if member.status not in ("alive", "suspect"):
                    continue
                found = self.sockets
                for relay in self._leading:
                    listens = any((each.family, each.strategy) == ("transport", relay.name) for each in member.speaks)
                    found = relay.transport if listens and stack.tier in relay.tiers else found
                self._keep(to, found)
        return found

    def _keep(self, to: Endpoint, way: Transport) -> None:
        if len(self._routes) >= WAYS_MAX:
            del self._routes[next(iter(self._routes))]
        self._routes[to] = way

    async def serve(
        self, listen: Mapping[Plane, Endpoint], sink: FrameSink, *, task_status: TaskStatus[Mapping[Plane, Endpoint]]
    ) -> None:
        """See `Transport`. Relays listen under the addresses by which others know this node."""
        driver = self._driver = cast("Driver", sink)
        async with anyio.create_task_group() as tasks:
            self.tasks = tasks
            bound = await tasks.start(self.sockets.serve, listen, TransportSink(driver, self, self.sockets))
            address = self._address_of(bound)
            self._known_as = {plane: Endpoint(address.host, address.port(plane)) for plane in bound}
            for relay in self.relays:
                await self.listen(relay)
            task_status.started(bound)

    async def listen(self, relay: Relay) -> None:
        """Listen by a relay, too."""
        await self.tasks.start(relay.transport.serve, self._known_as, RelaySink(self._driver, self, relay))

    def assign(self, tier: PoolTier, own: Relay | None) -> None:
        """Set or clear the relay of the pool of a tier."""
        for relay in self.relays:
            others = tuple(each for each in relay.tiers if each != tier)
            relay.tiers = (*others, tier) if relay is own else others
        self._leading = [relay for relay in self.relays if relay.tiers]
        self._routes.clear()
        trouble = own.trouble if own is not None else ""
        self._driver.on_link(not trouble, trouble, (tier,))

    def cast(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        """See `Transport`."""
        (self.way(to) or self.sockets).cast(to, plane, frame)

    async def send(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> None:
        """See `Transport`."""
        way, is_definite = self.way(to), True
        for relay in self._leading:
            if way in (None, relay.transport):
                try:
                    return await relay.transport.send(to, plane, self.sealed(plane, frames))
                except TransportError as error:
                    is_definite &= error.definite
                    if way is not None:
                        raise
        try:
            await self.sockets.send(to, plane, frames)
        except TransportError as error:
            error.definite &= is_definite  # a relay may have carried the frames, although nobody confirmed them
            raise

    def _send_now(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> bool:
        way = self.way(to) or self.sockets
        at_once: Callable[[Endpoint, Plane, Sequence[bytes]], bool] | None = getattr(way, "send_now", None)
        if at_once is None or not at_once(to, plane, frames if way is self.sockets else self.sealed(plane, frames)):
            return False
        if to not in self._routes:  # a client: it is connected
            self._keep(to, way)
        return True

    def sealed(self, plane: Plane, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Frames as a relay carries them."""
        seals = self._driver.seals
        return frames if seals is None else [seals.seal(plane, frame) for frame in frames]

    async def settle_flows(self) -> None:
        """See `FlowSink`."""
        if (settle := getattr(self.sockets, "settle_flows", None)) is not None:
            await settle()

    async def close(self) -> None:
        """See `Transport`."""
        for transport in (*(relay.transport for relay in self.relays), self.sockets):
            await transport.close()

    def stats(self) -> Mapping[str, int]:
        """See `Transport`. The sums over all."""
        total: Counter[str] = Counter()
        for transport in (*(relay.transport for relay in self.relays), self.sockets):
            total.update(transport.stats())
        return total


class TransportSink:
    """The `FrameSink` of one transport among several. It drops evidence about peers that use another transport."""

    def __init__(self, driver: Driver, transports: Transports, transport: Transport) -> None:
        self._driver = driver
        self._transports = transports
        self._transport = transport
        self.on_frames = driver.on_frames
        self.screen = driver.screen
        self.on_closed = driver.on_closed
        self.on_dropped = driver.on_dropped
        self.on_link = driver.on_link
        self.flow_of = driver.flow_of
        self.on_unsent = driver.on_unsent

    def on_evidence(self, peer: Endpoint, evidence: Trouble) -> None:
        """See `FrameSink`."""
        if self._transports.way(peer) is self._transport:
            self._driver.on_evidence(peer, evidence)


class RelaySink(TransportSink):
    """The `FrameSink` of a relay."""

    def __init__(self, driver: Driver, transports: Transports, relay: Relay) -> None:
        super().__init__(driver, transports, relay.transport)
        self._relay = relay
        self.on_frames = self._take
        self.on_link = self._on_link

    def _on_link(self, up: bool, reason: str = "", tiers: object = None) -> None:
        self._relay.trouble = "" if up else reason
        self._driver.on_link(up, reason, self._relay.tiers)

    def _take(
        self,
        plane: Plane,
        source: Endpoint,
        frames: Sequence[bytes],
        lane: Lane = "stream",
        identity: Identity | None = None,
    ) -> None:
        """Accept frames with a valid seal as those of nodes. Clients are refused: their address may be forged."""
        if lane == "datagram":
            return self._driver.on_frames(plane, source, frames, lane)
        is_sealed = self._driver.seals is not None
        for node, own in groupby(self._driver.opened(plane, source, frames, self._answer), _sender):
            if node:
                shown = Identity(f"node {node}", "admin", is_node=True) if is_sealed else None
                self._driver.on_frames(plane, source, tuple(own), lane, shown)
            else:
                self._driver.on_dropped(plane, "not_a_node", source, len(tuple(own)))

    def _answer(self, to: Endpoint, plane: Plane, answer: bytes) -> None:
        """Send a reply of the cipher by stream, as its request came."""
        self._transports.tasks.start_soon(self._send, to, plane, answer)

    async def _send(self, to: Endpoint, plane: Plane, answer: bytes) -> None:
        with suppress(MpregError):  # it is asked again
            await self._transport.send(to, plane, [answer])


def _sender(frame: bytes) -> str:
    """The node that a frame says it is from. Empty if it is no frame, or that of a client."""
    try:
        envelope = decode_frame(frame)
    except FrameError:
        return ""
    return "" if envelope.channel == CLIENT_CHANNEL else envelope.source
