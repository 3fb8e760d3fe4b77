"""The driver: passes inputs to a `NodeCore`, and executes the actions that it returns.

All calls into the core are made from the event loop, one after another. Frames go straight from the transport into the
core, and its replies straight out again, without a queue between.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio
from anyio.abc import TaskGroup, TaskStatus

from mpreg_client.runtime.awaiters import self_test
from mpreg_client.runtime.call_path import CallPath
from mpreg_client.runtime.own_loop import OwnLoop
from mpreg_client.runtime.timers import Alarm, OneShot, one_shots
from mpreg_client.wire.outcomes import NODE_STOPPED, error_at
from mpreg_core.api.identity import Identity
from mpreg_core.contracts.events import Occurrence, StorageFailed
from mpreg_core.contracts.failure_detector import Trouble
from mpreg_core.contracts.transport import Datagram, Flow, Transport
from mpreg_core.errors import MpregError, UnavailableError
from mpreg_core.ids import UPPER_POOL, Lane, Plane, PoolTier
from mpreg_core.names import Endpoint
from mpreg_core.sockets import end_of_turn
from mpreg_core.units import NS_PER_MS, ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.flows import flow_of_frame
from mpreg_node.features.shared.journaled_store import STATE_JOURNAL
from mpreg_node.kernel.actions import (
    Abandon,
    Action,
    AskOutside,
    CheckHealth,
    Invoke,
    PassPart,
    Resolve,
    Transmit,
    WriteRecord,
)
from mpreg_node.runtime import clock
from mpreg_node.runtime.balancer_watchdog import BalancerWatchdog
from mpreg_node.runtime.callers import Callers
from mpreg_node.runtime.companions import Companions
from mpreg_node.runtime.handlers import Handlers
from mpreg_node.runtime.outbox import Outbox
from mpreg_node.runtime.resolver import Resolver
from mpreg_node.runtime.traffic import Traffic
from mpreg_node.storage.group_commit import JournalWriter

if TYPE_CHECKING:  # most nodes have no keys, and need no cryptography
    from mpreg_node.security.datagram_cipher import DatagramCipher

type Waiter = OneShot[Any]
"""The outcome of one command."""

type Answer = Callable[[Any], None]
"""Completion callback of one command. An `MpregError` as the result means that the command failed."""

type AnswerBy = Callable[[Endpoint, Plane, bytes], None]

logger = logging.getLogger("mpreg.node")

LAG_EVERY_S, FROZEN_S = 1.0, 3.0
BURST = 32
"""Frames of one batch that are handled before their output is written.

So the nodes and clients along a route work in a pipeline, not one after the other.
"""

FAN_OUT_BURST = 256
"""The same after a step that has written to more than `BURST` peers. A burst costs a system call for each."""


class Step:
    """Context manager of a command's step. It executes the step's actions on exit, also if the command raises."""

    __slots__ = ("_driver",)

    def __init__(self, driver: Driver) -> None:
        self._driver = driver

    def __enter__(self) -> NodeCore:
        core = self._driver.core
        core.step(clock.now_ns())
        return core

    def __exit__(self, *error: object) -> None:
        self._driver.carry_out(self._driver.core.finish())


class Driver:
    """One node in this process.

    `make_core` is called once the endpoints are bound. `on_occurrences` gets the events of each turn of the event
    loop, in order, and must be quick.
    """

    def __init__(
        self,
        make_core: Callable[[Mapping[Plane, Endpoint]], NodeCore],
        transport: Transport,
        journal: JournalWriter,
        on_occurrences: Callable[[list[Occurrence]], None],
        seals: DatagramCipher | None = None,
        callers: Callers | None = None,
    ) -> None:
        self._make_core = make_core
        self.core: NodeCore  # the node; it is there once `run` has started
        self._has_core = False
        self.transport = transport
        self.journal = journal
        self.seals = seals
        self.opened_ns = self.refused_ns = clock.now_ns()  # when the last sealed datagram was opened, or none could be
        self._callers = callers
        self._watchdog: BalancerWatchdog | None = None
        self.lag_s = 0.0
        self._disk_failure = ""  # as the node knows it
        self.cut_off: dict[PoolTier, str] = {}  # why the transport reaches nobody in the pool of a tier
        self._on_occurrences = on_occurrences
        self._waiters: set[Waiter] = set()
        self.paths: dict[str, CallPath] = {}  # of the calls with parts that the own program has made
        self._work: list[Action] = []
        self._deferred: deque[Transmit] = deque()  # consensus frames of this turn of the event loop
        self._occurrences: list[Occurrence] = []
        self._carrying = self._is_showing = self._in_turn = self._is_check_scheduled = self._is_over = False
        self._is_answered = False  # a command has its result, and its task is to run first
        self._sleeping_until = self._peers_written = 0
        self._one_shot: Callable[[], Waiter]
        self._alarm: Alarm
        self.own_loop: OwnLoop
        self.traffic, self._step = Traffic(), Step(self)
        self.outbox: Outbox  # this one and the handlers are there once `run` has started
        self.handlers: Handlers
        self.tasks: TaskGroup
        self.in_flight: list[Callable[[], int]] = []  # each counts requests that a feature handles outside the core
        self.resolver: Resolver
        self._executors: dict[type, Callable[[Any], object]]  # action type -> executor

    async def run(self, listen: Mapping[Plane, Endpoint], *, task_status: TaskStatus[Mapping[Plane, Endpoint]]) -> None:
        """Listen, start the node and drive it until cancelled. `started` gets the endpoints as bound."""
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._close)
            tasks = await stack.enter_async_context(anyio.create_task_group())
            self_test(tasks)
            self._prepare(tasks)
            stack.enter_context(self.journal.naming_folder())
            await tasks.start(self.journal.run, self._on_persisted, self._on_storage_failed, self._on_refused)
            bound = await tasks.start(self.transport.serve, listen, self)
            # Nothing may be awaited from here to `start`: a frame would find a node that has no wall clock yet.
            self.core, self._has_core = self._make_core(bound), True
            self.core.state.cut_off, self.core.state.troubles = self.cut_off, self.outbox.troubles
            self.outbox.is_optional = self._is_optional
            self.core.itself.balancers.on_guarded = partial(self._watch_balancers)  # snapshots omit such a partial
            stack.callback(self._watch_balancers, False)
            self.carry_out(self.core.start(clock.now_ns(), clock.wall_offset_ns()))
            tasks.start_soon(self._keep_time)
            tasks.start_soon(self._measure_lag)
            task_status.started(bound)
            try:
                await anyio.sleep_forever()
            finally:  # nothing is carried out any more
                self._is_over, self.core.state.phase = True, "stopped"
                self._end_turn()

    def _prepare(self, tasks: TaskGroup) -> None:
        self.tasks, self.own_loop = tasks, OwnLoop()
        self._one_shot, self._alarm, self.later = one_shots(), Alarm(), end_of_turn(tasks)
        self.outbox = Outbox(self.transport, tasks, self._on_outbox_dropped, self._input("on_unsent"), self.traffic)
        self.handlers = Handlers(tasks, self._on_handled, self._input("on_checked"), self._callers, self._send_part)
        companions = Companions(tasks, self._input("on_answer"))
        self.resolver = Resolver(tasks, lambda: self.core.itself.state, self._input("on_resolved"), self._on_address)
        self._executors = {
            Resolve: self.resolver.start,
            Invoke: self.handlers.start,
            Abandon: lambda action: self.handlers.abandon(action.call),
            PassPart: self._pass_part,
            CheckHealth: self.handlers.check,
            WriteRecord: self._append,
            AskOutside: lambda action: companions.ask(self.core, action),
        }
        tasks.start_soon(self.handlers.run)

    def _watch_balancers(self, is_needed: bool) -> None:
        """Start or stop the watchdog. A node that has only the default balancer has none."""
        if is_needed and self._watchdog is None and not self._is_over:
            on_blocked = partial(setattr, self.core.state, "interrupted_call")
            self._watchdog = BalancerWatchdog(self.core.itself.balancers.calls, on_blocked)
        elif not is_needed and self._watchdog is not None:
            self._watchdog.stop()
            self._watchdog = None

    async def _close(self) -> None:
        with anyio.CancelScope(shield=True):
            await self.transport.close()
            await self.journal.close()
            await self.handlers.close()
        for waiter in self._waiters:
            self._settle(waiter, error_at(NODE_STOPPED, self.core.state.id))

    @property
    def under_way(self) -> int:
        """The number of requests that this node runs, forwards or awaits, or of pending commands if that is higher."""
        return max(len(self.core.requests), len(self._waiters), *(count() for count in self.in_flight))

    # inputs

    def on_frames(
        self,
        plane: Plane,
        source: Endpoint,
        frames: Sequence[bytes],
        lane: Lane = "stream",
        identity: Identity | None = None,
    ) -> None:
        """From the transport."""
        if not self._has_core:
            return
        if self.seals is not None and lane == "datagram":
            frames = self.opened(plane, source, frames)
        received = self.traffic.received[plane]
        received.frames += len(frames)
        received.bytes += len(frames[0]) if len(frames) == 1 else sum(map(len, frames))
        begin = 0
        while begin < len(frames):
            burst = frames[begin : begin + (BURST if self._peers_written <= BURST else FAN_OUT_BURST)]
            begin += len(burst)
            actions = self.core.on_frames(clock.now_ns(), plane, source, burst, lane, identity)
            if actions or not self.core.was_refused:  # a flood of forged frames must cost little
                self.carry_out(actions)

    def screen(self, plane: Plane, datagrams: Sequence[Datagram]) -> Sequence[Datagram]:
        """From the transport."""
        if self.seals is not None:
            return self.seals.screen(plane, datagrams)
        return () if not self._has_core else self.core.sealing.screen(clock.now_ns(), plane, datagrams)

    def opened(
        self, plane: Plane, source: Endpoint, sealed: Sequence[bytes], answer_by: AnswerBy | None = None
    ) -> Sequence[bytes]:
        """Decrypt sealed frames, and drop those that do not verify. Without keys, the frames are plain.

        Replies of the cipher go to the sender by datagram, or by `answer_by`.
        """
        if self.seals is None:
            return sealed
        opened = self.seals.open(plane, sealed)
        if opened.frames:
            self.opened_ns = clock.now_ns()
        elif opened.dropped:
            self.refused_ns = clock.now_ns()
        for answer in opened.answers:
            (answer_by or self.transport.cast)(source, plane, answer)
        for reason, count in opened.dropped.items():
            self.on_dropped(plane, reason, source, count)
        return opened.frames

    def on_evidence(self, peer: Endpoint, evidence: Trouble) -> None:
        """From the transport. It is deferred, so that after a failed send the node first learns which requests never
        left.
        """
        if self._has_core and not self._is_over:
            self.later(partial(self._input("on_evidence"), peer, evidence))

    def on_closed(self, source: Endpoint, plane: Plane = "routing") -> None:
        """From the transport."""
        if self._has_core:
            self.carry_out(self.core.on_closed(clock.now_ns(), source, plane))

    def on_dropped(self, plane: Plane, reason: str, source: Endpoint, count: int, detail: str = "") -> None:
        """From the transport."""
        if self._has_core and (actions := self.core.on_dropped(clock.now_ns(), plane, reason, source, count, detail)):
            self.carry_out(actions)

    def on_link(self, up: bool, reason: str = "", tiers: Iterable[PoolTier] = frozenset(UPPER_POOL.values())) -> None:
        """From the transport of the pools of these tiers."""
        for tier in tiers:
            if up and self.cut_off.pop(tier, None) is not None:
                text = "the transport of the %s pool is connected again"
                logger.info(text, tier, extra={"event": "TransportChanged"})
            elif not up and self.cut_off.get(tier) != reason:
                text = "the transport of the %s pool reaches no peer: %s"
                logger.warning(text, tier, reason, extra={"event": "TransportChanged"})
                self.cut_off[tier] = reason
        if self._has_core:
            self.carry_out([])  # other timers count now

    def flow_of(self, frame: bytes) -> Flow:
        """For the transport."""
        return flow_of_frame(frame, self.core.itself.requests.admission.pending)

    def on_unsent(self, to: Endpoint, frames: Sequence[bytes], why: str) -> None:
        """From the transport."""
        for frame in () if self._is_over else frames:
            if not why:
                is_part = self.flow_of(frame).kind == "part"
                self._on_outbox_dropped("routing", "outbox_parts" if is_part else "outbox_full", 1)
            elif not self._is_optional(to, "routing"):
                self._on_outbox_dropped("routing", "unreachable", 1)
            self.carry_out(self.core.on_unsent(clock.now_ns(), to, frame, why))

    def _input(self, name: str) -> Callable[..., None]:
        """Return a callback that runs this input method of the node as a step."""
        return lambda *arguments: self.carry_out(getattr(self.core, name)(clock.now_ns(), *arguments))

    def _on_address(self, host: str, doubt: str) -> None:
        before = self.core.itself.state.settings.address.host
        if host != before:
            logger.info("this node advertises %s instead of %s", host, before, extra={"event": "AddressChanged"})
        self.carry_out(self.core.on_address(clock.now_ns(), host, doubt))

    def _append(self, record: WriteRecord) -> None:
        self.journal.append(record)
        self._note_disk()

    def _on_persisted(self, journal: str, token: int) -> None:
        self._note_disk()
        self.carry_out(self.core.on_persisted(clock.now_ns(), journal, token))

    def _note_disk(self) -> None:
        """Tell the node when the journal of its keys begins or ceases to fail."""
        if (failure := self.journal.failure_of(STATE_JOURNAL)) != self._disk_failure:
            self.core.state.disk_failure = self._disk_failure = failure

    def _on_storage_failed(self, error: str) -> None:
        if self._has_core:  # else its first record finds the failure
            self._note_disk()
            self.core.step(clock.now_ns()).emit(None, StorageFailed(error))
            self.carry_out(self.core.finish())

    def _on_refused(self, journal: str) -> None:
        self._on_storage_failed(self.journal.failure_of(journal))
        self.carry_out(self.core.on_refused(clock.now_ns(), journal))

    def _on_handled(
        self, call: str, code: str, payload: bytes, message: str, delivered: bool, headers: bytes = b""
    ) -> None:
        self.carry_out(
            self.core.on_handled(clock.now_ns(), call, code, payload, message, delivered=delivered, headers=headers)
        )

    def _send_part(self, call: str, payload: bytes, has_items: bool) -> None:
        with self.step() as core:
            core.requests.parts.from_instance(call, payload, has_items)

    def _pass_part(self, part: PassPart) -> None:
        path = self.handlers.path_of(part.call) if part.is_for_handler else self.paths.get(part.call)
        if path is not None:
            path.receive(part.payload, part.has_items)

    def _is_optional(self, to: Endpoint, plane: Plane) -> bool:
        """True for a member that is known to be gone, for a seed or former hub, and for a shortcut under test."""
        core = self.core.itself
        if members := core.state.members_at(to):
            return all(member.status in ("failed", "left") for _, member in members)
        return plane != "routing" or core.requests.shortcuts.paths.is_unproven(to)

    def _on_outbox_dropped(self, plane: Plane, reason: str, count: int) -> None:
        self.core.state.count("mpreg_frames_out_dropped_total", count, plane=plane, reason=reason)

    # commands

    def step(self) -> Step:
        """The node, for a command: `with driver.step() as core`."""
        return self._step

    def check_running(self) -> None:
        """Raise `UnavailableError` if the node has stopped."""
        if self.core.state.phase == "stopped":
            raise UnavailableError("the node is stopping", where=self.core.state.id)

    async def perform(self, command: Callable[[NodeCore, Answer], object], *, is_local: bool = False) -> Any:
        """Run a command, which gets the node and a completion callback, and wait for its result.

        Raises what the command raises, the `MpregError` that it ended with, or `UnavailableError` if the node stops.
        Another event loop cannot wait, so it is refused if the node has a disk, or peers unless the command `is_local`.
        """
        if not self.own_loop.is_current:
            state = self.core.itself.state
            has_peers = any(it.member.id != state.id for stack in state.lowest_first() for it in stack.table)
            if state.settings.durable or (has_peers and not is_local):
                self.own_loop.check()
        with self.step() as core:
            self.check_running()
            waiter: Waiter = self._one_shot()
            command(core, partial(self._settle, waiter))
        self._waiters.add(waiter)
        try:
            if waiter.done():  # a caller in a tight loop must not starve other tasks
                await anyio.lowlevel.checkpoint()
            result = await waiter
        finally:
            self._waiters.discard(waiter)
        if isinstance(result, MpregError):
            raise result
        return result

    def _settle(self, waiter: Waiter, result: object) -> None:
        if not waiter.done():
            self._is_answered = True
            waiter.set_result(result)

    # actions

    def carry_out(self, actions: list[Action]) -> None:
        """Execute actions in order. Consensus frames and events may be deferred to the end of the turn.

        If an action or an observer raises, the others continue: most of their input comes from other nodes.
        """
        if self._is_over:
            return
        self._work.extend(actions)
        if self._carrying:
            return
        self._carrying = True
        work, fresh = self._work, self.outbox.fresh
        try:
            for action in work:  # it grows if an action causes a step
                try:
                    if type(action) is not Transmit:
                        if type(action) is Occurrence:
                            self._occurrences.append(action)
                        else:
                            self._executors[type(action)](action)
                    elif action.plane == "routing" and action.lane == "stream":  # most are
                        for endpoint in action.to:
                            fresh[endpoint, "routing"].append(action.frame)
                    elif action.plane == "consensus":
                        self._deferred.append(action)
                    else:
                        self._transmit(action)
                except Exception as error:
                    self.core.state.core_errors.add(f"the action {type(action).__name__}", error)
        finally:
            work.clear()
            self._carrying = False
        if fresh:
            self._peers_written = len(fresh)
            self.outbox.write()
        if self._is_answered and not self._in_turn:
            self._in_turn = True
            self.later(self._end_turn)
        elif not self._in_turn:
            self._end_turn()

    def _end_turn(self) -> None:
        """Send the deferred consensus frames, then pass events to observers. Commands have their results by now."""
        self._in_turn = self._is_answered = False
        if self._deferred:
            attempt = self.core.state.core_errors.attempt
            while self._deferred:
                attempt("sending an engine's messages", self._transmit, self._deferred.popleft())
            self.outbox.write()
        while self._occurrences and not self._is_showing:  # an observer may cause a step, and so further events
            shown, self._occurrences, self._is_showing = self._occurrences, [], True
            try:
                self._on_occurrences(shown)
            except Exception as error:
                self.core.state.core_errors.add("showing events", error)
            finally:
                self._is_showing = False
        is_asleep = self._sleeping_until and not (self._is_check_scheduled or self._is_over)
        if is_asleep and self.core.next_deadline() < self._sleeping_until:
            self._is_check_scheduled = True
            self.later(self._check_deadline)

    def _transmit(self, action: Transmit) -> None:
        if action.lane == "datagram":
            sent, count = self.traffic.sent[action.plane], len(action.to)
            sent.frames += count
            sent.bytes += count * len(action.frame)
            for endpoint in action.to:
                self._cast(endpoint, action.plane, action.frame)
        else:
            for endpoint in action.to:
                self.outbox.put(endpoint, action.plane, action.frame)

    def _cast(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        if self.seals is not None:
            self.transport.cast(to, plane, self.seals.seal(plane, frame))
        if self.seals is None or self.seals.optional:
            self.transport.cast(to, plane, frame)

    # time

    def _check_deadline(self) -> None:
        """Run or wake the timer, after a step of this turn has set an earlier deadline."""
        self._is_check_scheduled = False
        if self._sleeping_until and not self._is_over:
            deadline, now_ns = self.core.next_deadline(), clock.now_ns()
            if deadline <= now_ns:
                self.carry_out(self.core.on_deadline(now_ns))
            elif deadline < self._sleeping_until:
                self._sleeping_until = 0
                self._alarm.wake()

    async def _keep_time(self) -> None:
        while True:
            now_ns = clock.now_ns()
            deadline = self.core.next_deadline()
            if deadline <= now_ns:
                self.carry_out(self.core.on_deadline(now_ns))
                now_ns, deadline = clock.now_ns(), self.core.next_deadline()
            if deadline <= now_ns:  # other tasks run between two steps
                await anyio.lowlevel.checkpoint()
                continue
            self._sleeping_until = deadline
            await self._alarm.sleep(seconds(deadline - now_ns))
            self._sleeping_until = 0

    async def _measure_lag(self) -> None:
        while True:
            before = clock.now_ns()
            await anyio.sleep(LAG_EVERY_S)
            self.lag_s = max(0.0, seconds(clock.now_ns() - before) - LAG_EVERY_S)
            if self.lag_s > FROZEN_S:
                text = "this node was paused for %.0f s: other nodes may have declared it failed"
                logger.warning(text, self.lag_s, extra={"event": "StoodStill"})
            for name, value in (("lag_ns", ns(self.lag_s)), ("system_offset_ns", clock.wall_offset_ns())):
                if abs(value - getattr(self.core.itself.state, name)) >= NS_PER_MS:  # the recorder keeps each change
                    setattr(self.core.state, name, value)
