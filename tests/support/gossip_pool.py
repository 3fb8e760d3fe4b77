"""A deterministic network for gossip: one heap of (time, order), one seed.

Messages are encoded and decoded as on the wire. Loss concerns datagrams alone, as streams repeat what is lost.
"""

import heapq
import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from operator import or_
from typing import Any

import msgspec
from gossip_items import MemoryReplica, make_member, version_of

from mpreg_core import NS_PER_MS, NS_PER_S, Delivered, Emit, GossipContext, Item, Member, Send, ns
from mpreg_core.limits import DATAGRAM_BYTES_MAX, FRAME_BYTES_MAX
from mpreg_gossip_epidemic.codec import unpack
from mpreg_gossip_epidemic.messages import Packed
from mpreg_gossip_epidemic.plugin import SPECS
from mpreg_gossip_plumtree.plugin import SPEC

ENVELOPE_BYTES = 64
BY_NAME: dict[str, Any] = {spec.name: spec for spec in (*SPECS, SPEC)}


def make_machine(strategy: str, me: Member, replica: Any = None, seed: int = 1, now_ns: int = 0, **options: Any) -> Any:
    """One machine alone."""
    spec = BY_NAME[strategy]
    rng = random.Random(f"{seed}/{me.id}")
    context = GossipContext(me, "local:hub", "local", rng, now_ns, MemoryReplica() if replica is None else replica)
    return spec.create(context, spec.options(**options))


class Node:
    def __init__(self, me: Member) -> None:
        self.me = me
        self.replica = MemoryReplica()
        self.machine: Any = None
        self.wake_ns: int | None = None
        self.got: Counter[tuple[str, int]] = Counter()
        self.got_ns: dict[tuple[str, int], int] = {}
        self.hops: dict[tuple[str, int], int] = {}


class Pool:
    """Nodes `n0`, `n1`, ...; the regions are dealt round. `latency` gives seconds between two regions, one way."""

    def __init__(
        self,
        strategy: str = "random",
        nodes: int = 10,
        *,
        seed: int = 1,
        loss: float = 0.0,
        regions: Mapping[str, tuple[float, float]] | None = None,
        latency: Callable[[str, str], float] = lambda a, b: 0.0005,
        jitter: float = 0.5,
        know_all: bool = True,
        **options: Any,
    ) -> None:
        self.strategy, self.seed, self.loss, self.options = strategy, seed, loss, options
        self.latency, self.jitter = latency, jitter
        self.rng = random.Random(seed)
        self.now_ns = 0
        self.order = 0
        self.heap: list[tuple[int, int, Callable[[], None]]] = []
        self.encoder = msgspec.msgpack.Encoder()
        self.decoder: Any = msgspec.msgpack.Decoder(reduce(or_, BY_NAME[strategy].messages))  # type: ignore[arg-type]
        self.frames: Counter[str] = Counter()
        self.bytes: Counter[str] = Counter()
        self.frames_to: Counter[str] = Counter()
        self.bytes_to: Counter[str] = Counter()
        self.bytes_from: Counter[str] = Counter()
        self.items = self.wan_items = 0
        self.trace: list[tuple[int, str, str, int]] = []
        self.streams_ns: Counter[tuple[str, str]] = Counter()  # when the last frame of each comes
        self.cut: Callable[[str, str], bool] = lambda a, b: False
        self.places = dict(regions or {"eu": (50.0, 8.0)})
        self.nodes: dict[str, Node] = {}
        names = sorted(self.places)
        for index in range(nodes):
            self.add(f"n{index}", names[index % len(names)])
        if know_all:
            everyone = [node.me for node in self.nodes.values()]
            for node in self.nodes.values():
                self.tell(node, everyone)

    def add(self, name: str, region: str) -> Node:
        node = self.nodes[name] = Node(make_member(name, region, place=self.places[region]))
        node.machine = make_machine(self.strategy, node.me, node.replica, self.seed, self.now_ns, **self.options)
        return node

    def tell(self, node: Node, members: Sequence[Member]) -> None:
        self.step(node, node.machine.on_members(self.now_ns, members))

    def crash(self, name: str) -> None:
        """The others are not told."""
        del self.nodes[name]

    # time

    def at(self, due_ns: int, act: Callable[[], None]) -> None:
        self.order += 1
        heapq.heappush(self.heap, (due_ns, self.order, act))

    def run(self, for_s: float, until: Callable[[], bool] | None = None) -> float:
        """Run virtual time on, or until something holds (asked every millisecond); gives the seconds it took."""
        begin_ns, end_ns = self.now_ns, self.now_ns + ns(for_s)
        ask_ns = self.now_ns
        while self.heap and self.heap[0][0] <= end_ns:
            self.now_ns, _, act = heapq.heappop(self.heap)
            act()
            quiet = not self.heap or self.heap[0][0] > self.now_ns + NS_PER_MS
            if until is not None and (quiet or self.now_ns >= ask_ns):
                ask_ns = self.now_ns + NS_PER_MS
                if until():
                    return (self.now_ns - begin_ns) / NS_PER_S
        self.now_ns = end_ns
        assert until is None or until(), f"not within {for_s} s (seed {self.seed})"
        return for_s

    # steps

    def step(self, node: Node, effects: Any) -> None:
        assert isinstance(effects, list | tuple)
        for effect in effects:
            if isinstance(effect, Send):
                self.send(node, effect)
            else:
                assert isinstance(effect, Emit)
                self.deliver(node, effect.event)
        due_ns = node.machine.next_deadline()
        if due_ns is not None and due_ns != node.wake_ns:
            node.wake_ns = due_ns
            self.at(max(due_ns, self.now_ns), lambda: self.wake(node))

    def runs(self, node: Node) -> bool:
        return self.nodes.get(node.me.id) is node

    def wake(self, node: Node) -> None:
        due_ns = node.machine.next_deadline()
        if due_ns is None or due_ns > self.now_ns or not self.runs(node):
            return
        node.wake_ns = None
        self.step(node, node.machine.on_deadline(self.now_ns))
        due_ns = node.machine.next_deadline()
        assert due_ns is None or due_ns > self.now_ns, "a deadline that is never met"

    def deliver(self, node: Node, event: Any) -> None:
        assert isinstance(event, Delivered)
        version = (event.key, event.stamp)
        node.got[version] += 1
        node.got_ns.setdefault(version, self.now_ns)
        node.hops.setdefault(version, event.hops)
        item = Item(event.key, event.stamp, event.payload, event.origin, event.born_ms, kept=event.kept)
        if node.replica.is_news(item):
            node.replica.put(item)

    def send(self, node: Node, send: Send) -> None:
        frame = self.encoder.encode(send.message)
        assert len(frame) <= FRAME_BYTES_MAX - ENVELOPE_BYTES
        # Core sends by stream what no datagram holds. Plumtree relies on that, and the epidemic strategies do not.
        is_datagram = send.lane == "datagram" and len(frame) <= DATAGRAM_BYTES_MAX - ENVELOPE_BYTES
        assert is_datagram or send.lane == "stream" or self.strategy == "plumtree", f"{len(frame)}: {send.message}"
        assert len(set(send.to)) == len(send.to)
        kind = type(send.message).__name__
        news = unpack(send.message) if isinstance(send.message, Packed) else send.message
        items = len(getattr(news, "items", ()))
        for to in send.to:
            assert to != node.me.id
            self.frames[kind] += 1
            self.bytes[kind] += len(frame)
            self.frames_to[to] += 1
            self.bytes_to[to] += len(frame)
            self.bytes_from[node.me.id] += len(frame)
            self.items += items
            self.trace.append((self.now_ns, node.me.id, to, len(frame)))
            there = self.nodes.get(to)
            if there is None or self.cut(node.me.id, to):
                continue
            if there.me.region != node.me.region:
                self.wan_items += items
            if is_datagram and self.rng.random() < self.loss:
                continue
            delay_s = self.latency(node.me.region, there.me.region) * (1 + self.jitter * self.rng.random())
            due_ns = self.now_ns + ns(delay_s)
            if not is_datagram:  # a stream keeps its order
                due_ns = self.streams_ns[node.me.id, to] = max(due_ns, self.streams_ns[node.me.id, to])
            self.at(due_ns, lambda there=there: self.receive(there, node.me.id, frame))

    def receive(self, node: Node, sender: str, frame: bytes) -> None:
        if self.runs(node):
            self.step(node, node.machine.on_message(self.now_ns, sender, self.decoder.decode(frame)))

    # what is asked of it

    def publish(self, name: str, item: Item) -> tuple[str, int]:
        """Publish at a node; gives what names the version."""
        node = self.nodes[name]
        node.replica.put(item)
        node.got_ns[item.key, item.stamp] = self.now_ns
        self.step(node, node.machine.on_publish(self.now_ns, item))
        return item.key, item.stamp

    def hold(self, name: str, items: Sequence[Item]) -> None:
        """A node has held these items for long."""
        for item in items:
            self.nodes[name].replica.put(item)

    def all_have(self, version: tuple[str, int]) -> bool:
        return all(version in node.got_ns for node in self.nodes.values())

    def all_hold(self, key: str, version: int) -> bool:
        held = (node.replica.get(key) for node in self.nodes.values())
        return all(item is not None and version_of(item) == version for item in held)

    def in_sync(self) -> bool:
        return len({node.replica.root() for node in self.nodes.values()}) == 1
