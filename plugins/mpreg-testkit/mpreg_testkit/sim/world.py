"""A world of nodes under a virtual clock. The same seed gives the same world, frame by frame: compare `digest()`.

Each node is the real `NodeCore`. The world plays the driver: it carries out the node's actions on a simulated network
and disk, and calls it when its deadline comes.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from heapq import heappop, heappush
from random import Random
from typing import Any, NamedTuple

from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    PLANES,
    Address,
    CoreFailed,
    Endpoint,
    NodeId,
    Occurrence,
    Plane,
    StorageFailed,
    Trouble,
    ns,
    seconds,
)
from mpreg_core.api.clusters import ClusterStatus
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.actions import Abandon, Action, AskOutside, CheckHealth, Invoke, Resolve, Transmit, WriteRecord
from mpreg_node.kernel.bindings import NodeSettings, PartsOf
from mpreg_testkit.sim.bandwidth import Bandwidth
from mpreg_testkit.sim.errors import CoreBugError, RunawayError
from mpreg_testkit.sim.network import Faults, Network
from mpreg_testkit.sim.node import Answer, SimNode
from mpreg_testkit.sim.outsides import Outsides

STEPS_PER_INSTANT_MAX = 20_000
"""Limit on one node's steps while no time passes. Above it, a strategy is looping."""

ASK_NS = 10 * NS_PER_MS
"""Interval at which `run_until` checks its condition."""

RETRY_NS = NS_PER_S
"""Delay before a failed disk write is retried, as in the real journal."""

EPOCH_MS = 1_700_000_000_000
PORTS: dict[Plane, int] = {plane: 1 + index for index, plane in enumerate(PLANES)}

DIALING_PORT = 32_768
"""A node behind a firewall connects from this port plus its plane's, so that a reply differs from a new connection."""

STAY_S = 5.0
"""Time for which a leaving node may keep voting, as in the real runtime."""


class Flow(NamedTuple):
    """A node has one connection to each port of another. All its datagrams to that node are one flow, with port 0."""

    source: NodeId
    target: NodeId
    port: int = 0


class World:
    """Nodes, a clock that jumps from event to event, a network and disks. `progress` counts the events.

    A run ends with `CoreBugError` if core itself raises at a node, unless `allows_core_errors`. `make_core` makes the
    machine of each node.
    """

    def __init__(
        self,
        seed: int,
        faults: Faults | None = None,
        make_core: Callable[[NodeSettings, PartsOf], NodeCore] = NodeCore,
    ) -> None:
        self._make_core = make_core
        self.now_ns = 1_000_000_000
        self.seed = seed
        self.network = Network(Random(f"{seed}/network"), faults or Faults())
        self.bandwidth = Bandwidth(self.later)
        self._chance = Random(f"{seed}/crash")
        self.nodes: dict[NodeId, SimNode] = {}
        self.frames = self.bytes = 0
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0
        self._asked = 0
        self.progress = 0
        self.allows_core_errors = False
        self._digest = blake2b(digest_size=16)
        self.outsides = Outsides(self, self._digest.update)

    # the population

    def add(self, settings: NodeSettings, parts_of: PartsOf, *, start: bool = True, host: str = "") -> SimNode:
        """Add a node. The world knows it by its host name: its id, or `host` for a second node with that id."""
        host = host or settings.id
        settings = replace(settings, seed=self.seed, address=address_of(host), started_ms=self.wall_ms)
        core = self._make_core(settings, parts_of)
        node = SimNode(host, settings, parts_of, core, alive=False, name=host.encode())
        self.nodes[node.id] = node
        self.network.place(node.id, settings.coordinates)
        self.bandwidth.regions[node.id] = settings.region
        if start:
            self.start(node.id)
        return node

    def start(self, node_id: NodeId) -> SimNode:
        """Start a node that was added or has crashed: with what its disk holds, nothing else."""
        node = self.nodes[node_id]
        assert not node.alive
        records = node.disk.records()
        settings = replace(node.settings, started_ms=self.wall_ms + node.jumped_ns // NS_PER_MS, records=records)
        node.core = self._make_core(settings, node.parts_of)
        node.alive, node.paused = True, False
        node.life += 1
        node.events, node.results = [], {}
        self._do(node, node.core.start(self._now(node), EPOCH_MS * NS_PER_MS + node.jumped_ns))
        return node

    def replace(self, node_id: NodeId, host: str = "") -> SimNode:
        """Start a node that has crashed on another machine: the same id, an empty disk, the same address or `host`."""
        node = self.nodes[node_id]
        node.disk.wipe()
        if host:
            self.network.move(node_id, node.settings.address.host, host)
            node.settings = replace(node.settings, address=address_of(host))
        return self.start(node_id)

    def drift(self, node_id: NodeId, share: float) -> None:
        """From now on a node's clock runs faster by this share (slower if below 0): 100 ppm are 0.0001.

        It stays continuous, as a real one does: only its pace changes.
        """
        node = self.nodes[node_id]
        node.offset_ns = self._now(node) - self.now_ns
        node.drift, node.drift_since_ns = share, self.now_ns
        self._reschedule(node)

    def jump(self, node_id: NodeId, seconds_: float) -> None:
        """Step a node's wall clock. Its monotonic clock is unaffected, and the offset survives a restart."""
        node = self.nodes[node_id]
        node.jumped_ns += ns(seconds_)
        node.core.state.system_offset_ns += ns(seconds_)
        self._reschedule(node)

    def crash(self, node_id: NodeId) -> None:
        """Kill a node: what was not yet on its disk is gone."""
        node = self.nodes[node_id]
        node.alive = False
        node.life += 1
        node.due_ns = None
        node.disk.crash(tuple(node.unwritten), self._chance)
        node.unwritten.clear()
        node.waiting.clear()
        self.disconnect(node_id)

    def disconnect(self, node_id: NodeId) -> None:
        """Break a node's connections: the frames from and to it that wait for bandwidth are lost."""
        for link in self.bandwidth.links.values():
            link.end(lambda flow: isinstance(flow, Flow) and node_id in (flow.source, flow.target))

    def pause(self, node_id: NodeId) -> None:
        """Stop a process without killing it: what arrives waits."""
        self.nodes[node_id].paused = True

    def resume(self, node_id: NodeId) -> None:
        """Let a paused process go on. By chance its timers fire before it has read what came meanwhile, or after."""
        node = self.nodes[node_id]
        node.paused = False
        waiting, node.waiting = node.waiting, []
        now_ns = self._now(node)
        if node.alive and node.wanted_ns <= now_ns and self._chance.random() < 0.5:
            self._do(node, node.core.on_deadline(now_ns))
        for deliver in waiting:
            deliver()
        self._schedule(node)

    # time

    @property
    def wall_ms(self) -> int:
        """The world's wall clock."""
        return EPOCH_MS + self.now_ns // NS_PER_MS

    def run(self, duration_s: float) -> None:
        """Let time pass."""
        self._run_to(self.now_ns + ns(duration_s))

    def run_until(self, done: Callable[[], bool], timeout_s: float) -> float:
        """Let time pass until `done()`, at most so long; gives the seconds that passed. `done` is asked each 10 ms."""
        begun, end_ns = self.now_ns, self.now_ns + ns(timeout_s)
        while not done() and self.now_ns < end_ns:
            self._run_to(min(end_ns, self.now_ns + ASK_NS))
        return seconds(self.now_ns - begun)

    def _run_to(self, until_ns: int) -> None:
        queue = self._queue
        while queue and queue[0][0] <= until_ns:
            at_ns, _, event = heappop(queue)
            if at_ns > self.now_ns:
                self.now_ns = at_ns
            self.progress += 1
            event()
        self.now_ns = until_ns

    def command(self, node_id: NodeId, act: Callable[[NodeCore], object]) -> None:
        """Do something at a node as its driver would for a caller."""
        node = self.nodes[node_id]
        node.core.step(self._now(node))
        act(node.core)
        self._do(node, node.core.finish())

    def ask(self, node_id: NodeId, act: Callable[[NodeCore, Answer], object]) -> int:
        """Do something whose outcome comes later. Gives the number by which the node's `results` will have it."""
        node = self.nodes[node_id]
        self._asked += 1
        number = self._asked

        def answer(result: Any) -> None:
            node.results[number] = result

        self.command(node_id, lambda core: act(core, answer))
        return number

    def leave(self, node_id: NodeId) -> None:
        """Have a node announce its departure, then stop it as soon as it may, at latest after `STAY_S`.

        A paused process cannot announce anything.
        """
        node = self.nodes[node_id]
        if node.paused:
            self.crash(node_id)
        else:
            self._do(node, node.core.leave(self._now(node)))
            self._stop(node, node.life, self.now_ns + ns(STAY_S))

    def _stop(self, node: SimNode, life: int, latest_ns: int) -> None:
        if not node.alive or node.life != life:
            return
        if self.now_ns >= latest_ns or node.paused or node.core.may_stop():
            return self.crash(node.id)
        self.later(0.02, partial(self._stop, node, life, latest_ns))

    def later(self, delay_s: float, act: Callable[[], None]) -> None:
        """Do something after a while."""
        self._at(self.now_ns + ns(delay_s), act)

    def digest(self) -> str:
        """A hash over every frame delivered so far, with its time and place."""
        return self._digest.hexdigest()

    # the driver's part

    def _at(self, at_ns: int, event: Callable[[], None]) -> None:
        self._sequence += 1
        heappush(self._queue, (at_ns, self._sequence, event))

    def _now(self, node: SimNode) -> int:
        """The node's own monotonic clock."""
        if not node.drift and not node.offset_ns:
            return self.now_ns
        return self.now_ns + node.offset_ns + round((self.now_ns - node.drift_since_ns) * node.drift)

    def _reschedule(self, node: SimNode) -> None:
        node.due_ns = None
        if node.alive:
            self._schedule(node)

    def _schedule(self, node: SimNode) -> None:
        due_ns = node.wanted_ns = node.core.next_deadline()
        if node.drift or node.offset_ns:  # back from the node's clock to the world's
            own_ns = self._now(node)
            due_ns = self.now_ns + max(0, round((due_ns - own_ns) / (1 + node.drift)))
        due_ns = max(due_ns, self.now_ns + 1)
        if node.due_ns is not None and node.due_ns <= due_ns:
            return
        node.due_ns = due_ns
        life = node.life
        self._at(due_ns, lambda: self._deadline(node, life, due_ns))

    def _deadline(self, node: SimNode, life: int, due_ns: int) -> None:
        if node.life != life or node.due_ns != due_ns:
            return
        node.due_ns = None
        if node.paused:
            return
        now_ns = self._now(node)
        if node.wanted_ns <= now_ns:
            self._do(node, node.core.on_deadline(now_ns))
        else:
            self._schedule(node)

    def _do(self, node: SimNode, actions: list[Action]) -> None:
        self._count(node)
        for action in actions:
            kind = type(action)
            if kind is Transmit:
                self._transmit(node, action)  # type: ignore[arg-type]
            elif kind is Occurrence:
                node.events.append(action)  # type: ignore[arg-type]
                if type(node.events[-1].event) is CoreFailed and not self.allows_core_errors:
                    raise CoreBugError(f"{node.id}: {node.events[-1].event}") from node.core.state.core_errors.last
            else:
                self._do_rarer(node, action)
        if node.alive:
            self._schedule(node)

    def _do_rarer(self, node: SimNode, action: Action) -> None:
        if isinstance(action, WriteRecord):
            self._write(node, action)
        elif isinstance(action, Invoke):
            self._invoke(node, action)
        elif isinstance(action, Abandon):
            for application in node.applications.values():
                application.abandon(action.call)
        elif isinstance(action, AskOutside):
            self.outsides.ask(node, action)
        elif isinstance(action, CheckHealth):
            self._at(self.now_ns + NS_PER_MS, partial(self._checked, node, node.life, action))
        elif isinstance(action, Resolve):
            for name in filter(self.network.names.__contains__, action.hosts):
                self._at(self.now_ns + NS_PER_MS, partial(self._resolved, node, node.life, name))

    def _resolved(self, node: SimNode, life: int, name: str) -> None:
        if node.life == life and node.alive and not node.paused:
            hosts = self.network.names.get(name, ())
            self._do(node, node.core.on_resolved(self._now(node), name, hosts, "" if hosts else "name not known"))

    def _count(self, node: SimNode) -> None:
        """Refuse to go on with a node that takes steps without end in one instant."""
        if self.now_ns - node.instant_ns >= NS_PER_MS:
            node.instant_ns, node.steps = self.now_ns, 0
        node.steps += 1
        if node.steps > STEPS_PER_INSTANT_MAX:
            runs = sorted({part.part.strategy for stack in node.core.state.stacks.values() for part in stack.hosted})
            raise RunawayError.after(node.id, node.steps, runs)

    def _transmit(self, node: SimNode, action: Transmit) -> None:
        size = len(action.frame)
        node.frames_sent += len(action.to)
        node.bytes_sent += size * len(action.to)
        for endpoint in action.to:
            target = self.nodes.get(self.network.moved.get(endpoint.host, endpoint.host))
            self.frames += 1
            self.bytes += size
            if self.network.closed and target is not None and self._is_filtered(node, target, action):
                continue
            if self.network.replies_only and target is not None and not self._admits(node, target, endpoint, action):
                continue
            if target is None or not target.alive:
                self._unreachable(node, endpoint, target)
            elif (link := self.bandwidth.between(node.id, target.id)) is None:
                self._propagate(node, target, action)
            elif self.network.connected(node.id, target.id):
                then = partial(self._propagate, node, target, action)
                if action.lane == "datagram":
                    link.datagram(Flow(node.id, target.id), size, then)
                else:
                    link.stream(Flow(node.id, target.id, endpoint.port), size, then)

    def _propagate(self, source: SimNode, target: SimNode, action: Transmit) -> None:
        if action.lane == "datagram":
            for at_ns in self.network.datagram(self.now_ns, source.id, target.id, len(action.frame)):
                self._arrive(at_ns, source, target, action)
        elif (arrival := self.network.stream(self.now_ns, source.id, target.id, len(action.frame))) is not None:
            self._arrive(arrival, source, target, action)

    def _admits(self, source: SimNode, target: SimNode, to: Endpoint, action: Transmit) -> bool:
        """True if the frame passes the stateful firewalls."""
        if action.lane == "datagram":
            return self.network.track_datagram(self.now_ns, (source.id, PORTS[action.plane]), (target.id, to.port))
        return target.id not in self.network.replies_only or to.port > DIALING_PORT or source is target

    def _is_filtered(self, source: SimNode, target: SimNode, action: Transmit) -> bool:
        return self.network.is_filtered(action.lane, source.id, target.id, action.plane)

    def _arrive(self, at_ns: int, source: SimNode, target: SimNode, action: Transmit) -> None:
        life, plane, frame, lane = target.life, action.plane, action.frame, action.lane
        has_dialed = lane == "stream" and source.id in self.network.replies_only

        def deliver() -> None:
            if target.life != life or not target.alive:
                return
            if target.paused:
                target.waiting.append(deliver)
                return
            self._digest.update(b"%d %b %b " % (self.now_ns, target.name, plane.encode()) + frame)
            remote = Endpoint(source.id, PORTS[plane] + (DIALING_PORT if has_dialed else 0))
            self._do(target, target.core.on_frames(self._now(target), plane, remote, (frame,), lane))

        self._at(at_ns, deliver)

    def _unreachable(self, node: SimNode, endpoint: Endpoint, target: SimNode | None) -> None:
        """A live host refuses connections for a dead process. An unknown or partitioned host is silent."""
        if target is None or not self.network.connected(node.id, target.id):
            return
        evidence: Trouble = "refused"
        life = node.life

        def tell() -> None:
            if node.life == life and node.alive and not node.paused and not target.alive:
                self._do(node, node.core.on_evidence(self._now(node), endpoint, evidence))

        self._at(self.now_ns + self.network.round_trip_ns(node.id, target.id), tell)

    def _write(self, node: SimNode, action: WriteRecord) -> None:
        """Records become durable in the order in which they were written, also when the disk fails for a while."""
        life = node.life
        node.unwritten.append(action)

        def synced() -> None:
            if node.life != life or not node.unwritten:
                return
            if node.disk.error:
                self.command(node.id, lambda core: core.state.emit(None, StorageFailed(node.disk.error)))
                self._at(self.now_ns + RETRY_NS, synced)
                return
            first = node.unwritten.popleft()
            node.disk.append(first.journal, first.record, checkpoint=first.checkpoint)
            self._do(node, node.core.on_persisted(self._now(node), first.journal, first.token))

        self._at(self.now_ns + node.disk.write_ns(), synced)

    def _checked(self, node: SimNode, life: int, action: CheckHealth) -> None:
        if node.life == life and node.alive:
            error = node.checks.get(action.check, node.checks.get(action.cluster, ""))
            status: ClusterStatus = "unhealthy" if error else "healthy"
            self._do(node, node.core.on_checked(self._now(node), action.cluster, error, action.poll, status))

    def _invoke(self, node: SimNode, action: Invoke) -> None:
        life = node.life

        def handled(code: str, payload: bytes, begun: bool) -> None:
            if node.life == life and node.alive:
                self._do(node, node.core.on_handled(self._now(node), action.call, code, payload, delivered=begun))

        if (application := node.applications.get(action.endpoint)) is not None:
            timeout_s = seconds(action.deadline_ns - self._now(node))
            return application.invoke(action, timeout_s, partial(handled, "", action.payload, begun=True))
        handler = node.handlers.get(action.service)
        code, payload = handler(action) if handler is not None else ("not_found", b"")
        begun = handler is not None and not (action.endpoint and code == "unavailable")
        handling_s = node.handling_s.get(action.endpoint or action.service, 0.000_1)
        self.later(handling_s, partial(handled, code, payload, begun))


def address_of(node: NodeId) -> Address:
    """Return the address of a simulated node: its id is its host name."""
    return Address(node, PORTS["gossip"], PORTS["membership"], PORTS["consensus"], PORTS["routing"])
