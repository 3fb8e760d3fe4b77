"""The client's connection to the nearest healthy hub, with failover to the next one.

A hub that drains sends `MoveOn`. The client then sends new calls to the next hub at once, and calls in flight finish on
the old connection, however long they take. Streams move to the new one. If a connection breaks, its calls are retried
at the next hub if that is safe; the others fail.

A frozen hub sends nothing. If the client has other hubs, it soon treats that hub as draining, and retries what is
idempotent. So a hub that was only slow still answers the rest. With one address, the client does the same once a new
connection gets an answer while the old one stays silent: a firewall or a load balancer has dropped it.
"""

import logging
import random
from collections.abc import Sequence
from functools import partial
from math import inf

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct, structs

from mpreg_client.connection.hub_selection import RECONNECT_S, HubSelector
from mpreg_client.connection.link import BrokenLinkError, Link
from mpreg_client.connection.other_hubs import OtherHubs
from mpreg_client.connection.pending_calls import PendingCalls
from mpreg_client.connection.service_table import ServiceTable
from mpreg_client.connection.shortcut_links import ClientShortcuts
from mpreg_client.keys.write_order import HubClock
from mpreg_client.messages.subscriptions import Subscriptions
from mpreg_client.runtime.calls import HandlerPool
from mpreg_client.runtime.own_loop import OwnLoop
from mpreg_client.wire.frames import (
    Answer,
    Call,
    CancelCall,
    ClientRequest,
    ClientWelcome,
    Delivery,
    Done,
    MoveOn,
    Offer,
    Part,
    Pong,
    QueueDelivery,
    ShortcutOffer,
    Stalled,
    Subscribe,
    Took,
)
from mpreg_client.wire.load import Load
from mpreg_client.wire.outcomes import HUB_LOST, TIME_SPENT, error_at, error_of
from mpreg_client.wire.parts import GO_AWAY
from mpreg_core.api.messages import Message
from mpreg_core.api.state import Scope
from mpreg_core.errors import UnavailableError
from mpreg_core.names import PARTS

logger = logging.getLogger("mpreg.client")

PING_S = 10.0
SILENT_S = 30.0
"""The client drops a hub that sends nothing for this long, not even a `Pong`."""

CHECK_S, CHECKS_MAX = 0.75, 3
"""Interval and number of liveness checks while the client calls, serves or subscribes. If the hub is silent, the client
pings it after the first check, and fails over after the last one. That takes 2 to 3 s."""

FINISH_POLL_S = 0.02
"""Interval at which the client checks whether a draining hub has answered all calls."""

MOVE_S = 0.5

WITHDRAW_S = 5.0
"""Time for a draining hub to confirm that it sends no more calls."""

REPORT_S = 0.05
"""Least interval between two reports of load."""


class HubConnection:
    """Connects, reconnects, and restores services and subscriptions at each new hub.

    `link` carries new calls. `settled` is set after the first connection, or when all hubs have refused for good.
    """

    def __init__(
        self, selector: HubSelector, connect_timeout_s: float, serving: ServiceTable, subscriptions: Subscriptions
    ) -> None:
        self.link: Link | None = None
        self.default_scope: Scope = "federation"  # of the first hub: a failover must not hide a program's keys
        self.clock = HubClock()  # of the latest hub
        self.own_loop = OwnLoop()
        self.settled = anyio.Event()
        self.pending = PendingCalls()
        self.shortcuts = ClientShortcuts(selector, self.pending, lambda: self.link)
        self.other_hubs = OtherHubs(selector, self.pending)
        self._selector = selector
        self._connect_timeout_s = connect_timeout_s
        self._serving = serving
        self._subscriptions = subscriptions
        self._linked = anyio.Event()
        self._calls: dict[Link, HandlerPool] = {}
        self._had_hub = False
        self._drain_until = inf
        self._to_acknowledge: dict[tuple[str, str], None] = {}  # messages by id, and their queues
        self._unreported: dict[str, None] = {}  # the services whose load has changed
        self._has_unreported = anyio.Event()

    def put(self, message: Struct) -> None:
        """Send a message if a hub is connected. Services and subscriptions are restored at the next hub anyway."""
        if self.link is not None:
            self.link.put(message)

    def draining_link(self, message: Struct) -> Link | None:
        """Return the link of a message while there is no `link`: what continues an open call may use a draining hub."""
        is_part = isinstance(message, ClientRequest) and message.service.startswith(PARTS)
        return next(reversed(self._calls), None) if is_part else None

    def report_load(self, service: str, load: Load) -> None:
        """Set the load in the offer of a service, and have the hub told soon."""
        offer = self._serving.offers.get(service)
        if offer is not None and offer.load != load:
            self._serving.offers[service], self._unreported[service] = structs.replace(offer, load=load), None
            self._has_unreported.set()

    async def _send_reports(self) -> None:
        while True:
            await self._has_unreported.wait()
            link = self.link
            if link is None or link.is_writable:
                services, self._unreported, self._has_unreported = self._unreported, {}, anyio.Event()
                if link is not None:
                    for offer in filter(None, map(self._serving.offers.get, services)):
                        link.put(offer)
            await anyio.sleep(REPORT_S)

    def took(self, queue: str, message: Message) -> None:
        """Acknowledge a message of a queue group."""
        key = (message.id, queue)
        if key in self._to_acknowledge:
            del self._to_acknowledge[key]
            self.put(Took(message.id, queue))

    async def finish(self, within_s: float) -> None:
        """Withdraw all services, and wait for the running handlers and the loops that a signal stops.

        The wait ends `within_s` after the first call.
        """
        services, loops = self._serving.for_new_work, self._subscriptions.loops
        for service in services:
            self._serving.withdraw(service)
        with anyio.move_on_after(within_s) as scope:
            scope.deadline = self._drain_until = min(self._drain_until, scope.deadline)
            if services and self.link is not None:
                for service in services:
                    self.link.put(Offer(0, service, False))
                with loops.withdrawing():
                    await self._heard(self.link)
            for service in services:
                self._serving.remove(service)
            await loops.wait(within_s)
            while any(map(len, self._calls.values())):
                await anyio.sleep(FINISH_POLL_S)

    async def _heard(self, link: Link) -> None:
        """Wait until the hub has read all that was sent. Any call that it sent before has arrived by then."""
        number = self.pending.new_number()
        waiting = self.pending.enter(number, Subscribe(number, "", False), WITHDRAW_S, again=False)
        try:
            waiting.send(link)
            await waiting.ended
        finally:
            self.pending.leave(number)

    async def run(self) -> None:
        """Keep a hub connected, until cancelled."""
        failures = 0
        async with anyio.create_task_group() as links:
            links.start_soon(self._send_reports)
            links.start_soon(self.other_hubs.run)
            while True:
                link = await self._selector.nearest(self._connect_timeout_s)
                if link is None:
                    if self._selector.refused_for_good:
                        self.settled.set()
                    if self._had_hub and not failures:
                        text = "the client lost its hub and tries again: %s"
                        logger.warning(text, self._selector.why(), extra={"event": "HubLost"})
                    failures += 1
                    await anyio.sleep(RECONNECT_S.delay(failures) * random.uniform(0.5, 1.0))
                    continue
                if self._had_hub and failures:
                    logger.warning("the client is connected again, to %s", link.hub, extra={"event": "HubFound"})
                failures = 0
                links.start_soon(self._use, link)
                await link.left.wait()

    async def _use(self, link: Link) -> None:
        """Run a connection until it breaks, or until its hub drains and all calls in flight have ended."""
        try:
            self._begin(link)
            async with anyio.create_task_group() as tasks:
                self._calls[link] = calls = HandlerPool(tasks)
                tasks.start_soon(calls.run)
                tasks.start_soon(self._ping, link)
                tasks.start_soon(link.watch, CHECK_S / 2)
                tasks.start_soon(self._watch, link, calls)
                tasks.start_soon(self._move_streams, link, calls)
                await link.run(tasks, partial(self._on_messages, link, calls, tasks))
        except* BrokenLinkError:
            pass
        finally:
            self._calls.pop(link, None)
            self._leave(link)
            await link.close()
            self._interrupted(link)

    def _begin(self, link: Link) -> None:
        """Make a connection the current one: restore services and subscriptions, and send the calls that wait."""
        for offer in self._serving.offers.values():
            link.put(offer)
        for pattern, queue in self._subscriptions.wanted:
            link.put(Subscribe(0, pattern, queue=queue, again=self._had_hub))
        for waiting in self.pending.of(None):
            waiting.send(link)
        if not self._had_hub:
            self.default_scope = link.default_scope
        elif link.default_scope != self.default_scope:
            text = "hub %s has the default scope %s, the client keeps %s: give all hubs one federation.default_scope"
            logger.warning(text, link.hub, link.default_scope, self.default_scope, extra={"event": "ConfigDoubted"})
        self.link, self.clock, self._had_hub = link, link.clock, True
        self._linked.set()
        self.settled.set()

    def _leave(self, link: Link) -> None:
        """Stop using a connection for new calls: they wait for the next hub."""
        if self.link is link:
            self.link, self._linked = None, anyio.Event()
            self._to_acknowledge.clear()  # this hub redelivers them, and the next one does not know them
            self.shortcuts.reset()
        link.left.set()

    def _on_messages(self, link: Link, calls: HandlerPool, tasks: TaskGroup, messages: Sequence[Struct]) -> None:
        for message in messages:
            if type(message) is Answer:
                if not message.code:
                    self.pending.answer(message)
                elif link.left.is_set() and _is_refusal(message):
                    self._retry_at_next_hub(message.number)
                else:
                    self.pending.answer(message)
                    if message.code == TIME_SPENT.code and not message.delivered:
                        link.ping()  # this machine may have been suspended, which changes the clock offset
            elif type(message) is Call:
                self._serving.take(message, calls, link)
            elif type(message) is Done:
                self._on_done(link, message)
            elif type(message) is Delivery:
                self._subscriptions.take(message, partial(_acknowledge, link) if message.to_acknowledge else None)
            elif type(message) is Part:
                self._on_part(link, calls, message)
            elif isinstance(message, QueueDelivery):
                if message.to_acknowledge:
                    self._to_acknowledge[message.message.id, message.queues[0]] = None
                self._subscriptions.take(message.message, None, message.queues, plain=message.plain)
            elif isinstance(message, Stalled):
                self._subscriptions.end_stalled(message.topic, message.queue)
            elif isinstance(message, CancelCall):
                calls.cancel(message.call)
            elif isinstance(message, ShortcutOffer):
                self.shortcuts.on_offer(message)
            elif isinstance(message, MoveOn):
                self._leave(link)
                tasks.start_soon(self._finish, link, calls)
            elif isinstance(message, ClientWelcome):  # no longer: the token has expired
                self._selector.refusal = error_of(message.code, message.message, message.node)
                raise BrokenLinkError(message.message)
            elif isinstance(message, Pong) and not message.known:
                raise BrokenLinkError("the hub no longer has this client's session")
            elif isinstance(message, Pong):
                link.on_pong(message)

    def _on_part(self, link: Link, calls: HandlerPool, part: Part) -> None:
        if isinstance(part.call, int):
            self.pending.on_part(link, part.call, part)
        elif (path := calls.path_of(part.call)) is not None:
            path.receive(part.payload, part.has_items)

    async def _move_streams(self, link: Link, calls: HandlerPool) -> None:
        """Once the client has left a connection, keep asking its streams to move to the next one."""
        await link.left.wait()
        while True:
            link.next_hub = "" if self.link is None else self.link.hub
            if link.next_hub:
                self.pending.go_away(link)
                for path in calls.paths:
                    path.next_hub = link.next_hub
                    path.on_part(GO_AWAY)
                await anyio.sleep(MOVE_S)
            else:
                await self._linked.wait()

    def _on_done(self, link: Link, done: Done) -> None:
        if done.number:
            self.pending.answer(done)
        elif done.code and link is self.link:  # after a failover, or a change of the roles
            text = "%s has suspended a service or a subscription of this client: %s"
            logger.error(text, link.hub, done.message, extra={"event": "Suspended"})

    async def _finish(self, link: Link, calls: HandlerPool) -> None:
        """Close a former connection once the next hub has the services and subscriptions, and all calls in flight have
        ended.
        """
        await self._linked.wait()
        for pattern, queue in self._subscriptions.wanted:
            link.put(Subscribe(0, pattern, False, queue))
        services = self._serving.for_new_work
        if services and self.link is not None:
            await self._heard(self.link)  # else no hub has them while the next one is slow
        for service in services:
            link.put(Offer(0, service, False))
        number = self.pending.new_number()
        try:
            self.pending.enter(number, Subscribe(number, "", False), WITHDRAW_S, again=False).send(link)
            while self.pending.of(link) or len(calls):  # the hub sends no call after its response
                await anyio.sleep(FINISH_POLL_S)
        finally:
            self.pending.leave(number)
        raise BrokenLinkError(f"the client disconnected from {link.hub}")

    def _retry_at_next_hub(self, number: int) -> None:
        """Retry a request that a draining hub refused before it began."""
        waiting = self.pending.refused(number)
        if waiting is not None and self.link is not None:
            waiting.send(self.link)

    async def _ping(self, link: Link) -> None:
        """Keep the session alive. This counts pings, not seconds: a pause of this process is no silence of the hub."""
        heard_at, unanswered = link.heard_at, 0
        while True:
            await anyio.sleep(PING_S)
            heard_at, unanswered = link.heard_at, unanswered + 1 if link.heard_at == heard_at else 0
            if unanswered * PING_S >= SILENT_S:
                raise BrokenLinkError(f"{link.hub} has been silent for {SILENT_S:g} s")
            link.ping()

    async def _watch(self, link: Link, calls: HandlerPool) -> None:
        """Leave a hub that stays silent while the client waits for a response, a call or a message.

        It counts checks, not seconds. If this process was paused, that is one check, and then it reads what has
        arrived.
        """
        heard_at, checks = link.heard_at, 0
        has_other_way = self._selector.has_choice
        while checks < CHECKS_MAX or not has_other_way:
            if checks >= CHECKS_MAX:  # a hub that has just woken up answers the ping before the next check
                has_other_way = await self._selector.welcomes(RECONNECT_S.limit)
            await anyio.sleep(CHECK_S)
            if link.left.is_set():
                return
            if link.is_uploading() or link.heard_at != heard_at:
                heard_at, checks, has_other_way = link.heard_at, 0, self._selector.has_choice
            elif checks or self._serving.offers or self._subscriptions.wanted or self.pending.of(link):
                checks += 1
                if checks == 1:
                    link.ping()
        self._leave(link)
        for waiting in self.pending.of(link):
            if waiting.again:
                waiting.link, waiting.lost = None, True  # the next hub gets it
        await self._finish(link, calls)

    def _interrupted(self, link: Link) -> None:
        for waiting in self.pending.of(link):
            waiting.link, waiting.lost = None, True
            if not waiting.again:
                waiting.end(error_at(HUB_LOST, link.hub))
            elif self.link is not None:
                waiting.send(self.link)


def _is_refusal(answer: Answer) -> bool:
    return answer.code == UnavailableError.code and not answer.delivered


def _acknowledge(link: Link, message_id: str) -> None:
    """Tell the hub that has sent a message, even if the client is moving to another one."""
    link.put(Took(message_id, ""))
