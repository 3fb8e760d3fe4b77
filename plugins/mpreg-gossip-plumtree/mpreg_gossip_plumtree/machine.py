"""The `plumtree` strategy: eager push along the tree, lazy push on the other links, anti-entropy for the rest."""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core import (
    BULK,
    ITEM_BYTES_MAX,
    KEY_BYTES_MAX,
    NOTHING,
    NS_PER_MS,
    NS_PER_S,
    URGENT,
    Backoff,
    CatchUp,
    Delivered,
    Effect,
    Effects,
    Emit,
    GossipContext,
    Item,
    Member,
    NodeId,
    Send,
    ns,
)
from mpreg_core.toolbox import OFFER_ABOVE, Fetch, Fetched, ItemFetcher, ItemOffers, Offer
from mpreg_gossip_plumtree.anti_entropy import AntiEntropy, runs
from mpreg_gossip_plumtree.messages import (
    CARRIED_HOPS_MAX,
    PROTOCOL,
    WIRE,
    Carried,
    Digest,
    DigestMismatch,
    Disconnect,
    Gossip,
    Graft,
    IHave,
    Neighbor,
    NeighborResponse,
    PlumtreeMessage,
    Prune,
    Stamps,
)
from mpreg_gossip_plumtree.options import PlumtreeOptions
from mpreg_gossip_plumtree.overlay import ActiveView
from mpreg_gossip_plumtree.recent import Recent, version_id
from mpreg_gossip_plumtree.tree import Tree

HOPS_MAX = 64
BATCH_DELAY_NS = 5 * NS_PER_MS
"""Minimum time between two pushes. Items that arrive meanwhile are batched."""

WAITING_MAX = 4096
BUSY_ROUNDS = 3
IDLE_INTERVAL_NS = 8 * NS_PER_S
QUIET_ROUNDS_MAX = 32
"""After `BUSY_ROUNDS` rounds without anything new the interval doubles each round, up to `IDLE_INTERVAL_NS`."""

FILL_NS = 20 * NS_PER_MS
"""A node that is new in a pool compares within this time."""


class PlumtreeSnapshot(Struct, frozen=True):
    """Status for operators: eager and lazy links, queued and missing items, and counters."""

    live: int
    eager: int
    lazy: int
    waiting: int
    missing: int
    recent: int
    delivered: int
    duplicates: int
    malformed: int
    dropped: int
    grafts: int
    prunes: int


class Plumtree:
    """One node's gossip in one pool."""

    def __init__(self, context: GossipContext, options: PlumtreeOptions) -> None:
        self._rng = context.rng
        self._replica = context.replica
        self._options = options
        self._interval_ns = ns(options.interval)
        self._view = ActiveView(context.me.id, options.links, context.now_ns, context.rng)
        self._tree = Tree(ns(options.graft_timeout))
        self._recent = Recent(options.max_gossip_messages)
        self._offers = ItemOffers(context.replica, PROTOCOL, WIRE)
        self._fetcher = ItemFetcher(context, self._was_seen, self._compare_again)
        self._anti_entropy = AntiEntropy(
            context.replica, self._recent, self._offers, self._fetcher, options.max_message_size
        )
        self._waiting: dict[NodeId, list[Carried]] = {}  # by source, which they are not sent back to
        self._waits = 0
        self._sent_ns = context.now_ns - BATCH_DELAY_NS
        self._flush_ns: int | None = None
        self._seek_ns = context.now_ns
        self._anti_entropy_ns = context.now_ns + self._interval_ns
        self._quiet_rounds = 0
        self._delivered = self._duplicates = self._malformed = self._dropped = 0

    # the contract

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Replace failed neighbours at once. A node that was alone starts anti-entropy at once."""
        self._offers.on_members(members)
        self._fetcher.on_members(members)
        was_alone = not self._view.live
        lost = self._view.update(members)
        for peer in lost:
            self._tree.unlink(peer)
        if was_alone and self._view.live:
            self._anti_entropy_ns = min(self._anti_entropy_ns, now_ns + int(self._rng.random() * FILL_NS))
        return self._seek(now_ns) if lost or was_alone else NOTHING

    def on_round_trip(self, now_ns: int, peer: NodeId, rtt_ns: int) -> Effects:
        """Ignore the measurement: random links keep the overlay connected."""
        return NOTHING

    def on_publish(self, now_ns: int, item: Item) -> Effects:
        """Broadcast a local item."""
        id_ = version_id(item.key, item.stamp)
        if id_ in self._recent:
            return NOTHING
        self._enqueue(now_ns, id_, Carried(item, 1), "")
        return self._send_on(now_ns)

    def on_message(self, now_ns: int, sender: NodeId, message: PlumtreeMessage) -> Effects:
        """Dispatch a message."""
        match message:
            case Gossip():
                effects = self._on_gossip(now_ns, sender, message)
                return effects if message.repair else [*effects, *self._view.settle(sender)]
            case IHave():
                if sender not in self._view.linked:
                    return self._view.settle(sender)
                self._tree.on_announced(now_ns, sender, (id_ for id_ in message.ids if id_ not in self._recent))
            case Graft():
                return self._on_graft(now_ns, sender, message)
            case Prune():
                self._tree.on_prune(sender)
            case Neighbor() | NeighborResponse() | Disconnect():
                return self._on_overlay(now_ns, sender, message)
            case _:
                return self._on_repair(now_ns, sender, message)
        return NOTHING

    def on_deadline(self, now_ns: int) -> Effects:
        """Run whichever is due of fetching, the push, grafts, neighbour requests and anti-entropy."""
        effects: list[Effect] = []
        if self._fetcher.due_ns is not None:
            effects += self._fetcher.on_deadline(now_ns)
        if self._flush_ns is not None and self._flush_ns <= now_ns:
            effects += self._flush(now_ns)
        fetch_ns = self._tree.due_ns()
        if fetch_ns is not None and fetch_ns <= now_ns:
            effects += self._tree.fetch(now_ns)
        if self._seek_ns <= now_ns:
            effects += self._seek(now_ns)
        if self._anti_entropy_ns <= now_ns:
            effects += self._compare(now_ns)
        return effects

    def next_deadline(self) -> int | None:
        """The earliest of the five."""
        best = min(self._seek_ns, self._anti_entropy_ns)
        for due_ns in (self._flush_ns, self._tree.due_ns(), self._fetcher.due_ns):
            if due_ns is not None and due_ns < best:
                best = due_ns
        return best

    def on_leave(self, now_ns: int) -> Effects:
        """Flush the queue and disconnect from all neighbours."""
        effects = self._flush(now_ns)
        for peer in list(self._view.linked):
            effects += self._view.drop(peer)
        return effects

    def repair_bytes(self) -> int:
        """Return the size of what anti-entropy is fetching."""
        return self._fetcher.repair_bytes()

    def catch_up(self) -> CatchUp | None:
        """Return the progress of anti-entropy's fetches."""
        return self._fetcher.catch_up()

    def snapshot(self) -> PlumtreeSnapshot:
        """Counts and lengths."""
        return PlumtreeSnapshot(
            live=len(self._view.live),
            eager=len(self._tree.eager),
            lazy=len(self._tree.lazy),
            waiting=self._waits,
            missing=len(self._tree),
            recent=len(self._recent),
            delivered=self._delivered,
            duplicates=self._duplicates,
            malformed=self._malformed,
            dropped=self._dropped,
            grafts=self._tree.grafts,
            prunes=self._tree.prunes,
        )

    # the tree

    def _on_gossip(self, now_ns: int, sender: NodeId, message: Gossip) -> Effects:
        effects: list[Effect] = []
        news = 0
        for carried in message.items:
            item = carried.item
            if not _is_valid(item):
                self._malformed += 1
                continue
            id_ = version_id(item.key, item.stamp)
            effects += self._tree.arrived(id_, by_tree=not message.repair)
            # A repaired item that was seen before has since been lost here, so store it again.
            is_news = (id_ not in self._recent or (message.repair and item.kept)) and self._replica.is_news(item)
            is_bulk = message.repair and self._fetcher.on_item(sender, item, is_news=is_news)
            if not is_news:
                self._duplicates += 1
                continue
            news += 1
            effects.append(Emit(_delivered(carried)))
            if id_ not in self._recent and not is_bulk:
                self._enqueue(now_ns, id_, Carried(item, min(carried.hops + 1, CARRIED_HOPS_MAX)), sender)
        if news:
            self._delivered += news
            self._reset_backoff(now_ns)
            if not message.repair:
                self._tree.on_new_item(sender)
            effects += self._send_on(now_ns)
        elif message.items and not message.repair:
            effects += self._tree.on_duplicate(sender)
        return effects

    def _enqueue(self, now_ns: int, id_: int, carried: Carried, source: NodeId) -> None:
        """Buffer an item, and queue it for eager and lazy push."""
        self._recent.add(now_ns, id_, carried)
        if carried.hops > HOPS_MAX:
            return
        if self._waits >= WAITING_MAX:
            self._dropped += 1  # a comparison finds it
            return
        self._waiting.setdefault(source, []).append(carried)
        self._waits += 1
        if not _is_offered(carried.item):
            self._tree.announce(id_, source)

    def _send_on(self, now_ns: int) -> list[Effect]:
        if not self._waits:
            return []
        if now_ns - self._sent_ns >= BATCH_DELAY_NS:
            return self._flush(now_ns)
        self._flush_ns = self._sent_ns + BATCH_DELAY_NS
        return []

    def _flush(self, now_ns: int) -> list[Effect]:
        effects: list[Effect] = []
        for source, waiting in self._waiting.items():
            items = [carried for carried in waiting if not _is_offered(carried.item)]
            if len(items) < len(waiting) and (linked := tuple(peer for peer in self._view.linked if peer != source)):
                large = [carried.item for carried in waiting if _is_offered(carried.item)]
                effects += [Send(linked, offer, "stream") for offer in Offer.of(large)]
            to = tuple(peer for peer in self._tree.eager if peer != source)
            if to:
                items.sort(key=lambda carried: carried.item.priority)
                effects += [Send(to, Gossip(tuple(run))) for run in runs(items, self._options.max_message_size)]
        self._waiting = {}
        self._waits = 0
        self._sent_ns, self._flush_ns = now_ns, None
        return effects + self._tree.flush()

    def _on_graft(self, now_ns: int, sender: NodeId, message: Graft) -> Effects:
        if sender in self._view.linked:
            self._tree.link(sender)
        found = (self._recent.get(id_) for id_ in dict.fromkeys(message.ids))
        return self._anti_entropy.send_repair(now_ns, sender, (carried for carried in found if carried is not None))

    # the overlay

    def _on_overlay(self, now_ns: int, sender: NodeId, message: Neighbor | NeighborResponse | Disconnect) -> Effects:
        effects: list[Effect] = []
        gone: NodeId | None = None
        match message:
            case Neighbor():
                was_linked = sender in self._view.linked
                effects, gone = self._view.on_link(sender, message.urgent)
                if sender in self._view.linked and not was_linked:
                    self._tree.link(sender)
            case NeighborResponse():
                is_new, gone = self._view.on_linked(sender, message.yes)
                if is_new:
                    self._tree.link(sender)
                effects = self._view.drop(gone) if gone is not None else []
                if message.yes:
                    effects += self._view.settle(sender)
            case Disconnect():
                if sender in self._view.linked:
                    del self._view.linked[sender]
                    gone = sender
        if gone is not None:
            self._tree.unlink(gone)
        self._seek_ns = self._view.next_deadline(now_ns)
        return effects

    def _seek(self, now_ns: int) -> list[Effect]:
        effects = self._view.seek(now_ns)
        self._seek_ns = self._view.next_deadline(now_ns)
        return effects

    # anti-entropy

    def _on_repair(
        self, now_ns: int, sender: NodeId, message: Digest | DigestMismatch | Stamps | Offer | Fetch | Fetched
    ) -> Effects:
        match message:
            case Digest():
                return self._anti_entropy.on_digest(now_ns, sender, message)
            case DigestMismatch():
                self._reset_backoff(now_ns)
                return self._anti_entropy.on_digest_mismatch(now_ns, sender, message)
            case Stamps():
                return self._anti_entropy.on_stamps(now_ns, sender, message)
            case Offer():
                return self._fetcher.on_offer(now_ns, sender, message)
            case Fetch():
                return self._anti_entropy.on_fetch(sender, message)
            case Fetched():
                return self._fetcher.on_fetched(now_ns, sender, message)

    def _was_seen(self, key: str, stamp: int) -> bool:
        return version_id(key, stamp) in self._recent

    def _compare_again(self, now_ns: int, peer: NodeId) -> None:
        self._anti_entropy_ns = min(self._anti_entropy_ns, now_ns + 1)

    def _reset_backoff(self, now_ns: int) -> None:
        """Schedule anti-entropy within one interval, because something changed."""
        self._quiet_rounds = 0
        self._anti_entropy_ns = min(self._anti_entropy_ns, now_ns + int(self._rng.random() * self._interval_ns))

    def _compare(self, now_ns: int) -> list[Effect]:
        self._recent.expire(now_ns)
        backoff = Backoff(1, max(1, IDLE_INTERVAL_NS // self._interval_ns)).delay(self._quiet_rounds - BUSY_ROUNDS)
        self._quiet_rounds = min(self._quiet_rounds + 1, QUIET_ROUNDS_MAX)
        self._anti_entropy_ns = now_ns + int(self._interval_ns * backoff * (0.75 + 0.5 * self._rng.random()))
        peer = self._view.anyone()
        return [Send((peer,), self._anti_entropy.digest())] if peer is not None else []


def _is_valid(item: Item) -> bool:
    return (
        URGENT <= item.priority <= BULK
        and 0 <= item.stamp < 1 << 63
        and len(item.payload) <= ITEM_BYTES_MAX
        and 0 < len(item.key.encode(errors="replace")) <= KEY_BYTES_MAX
        and len(item.origin) <= KEY_BYTES_MAX
    )


def _delivered(carried: Carried) -> Delivered:
    item = carried.item
    return Delivered(
        item.key, item.stamp, item.payload, item.origin, item.born_ms, carried.hops, item.kept, item.priority
    )


def _is_offered(item: Item) -> bool:
    """True for a large item. On a thin link, its graft timer would expire while its eager push is on its way."""
    return len(item.payload) > OFFER_ABOVE
