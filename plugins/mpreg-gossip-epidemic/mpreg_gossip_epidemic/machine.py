"""Epidemic gossip: rumour mongering by push, and anti-entropy for what a push missed (Demers et al. 1987).

Push: a node forwards a new item once, to `fanout` members ("infect and die"). So an item costs `fanout` copies per
member. Items that arrive close together are batched.

Anti-entropy: each interval, a node compares digests with its ring successor and one selected member; see `anti_entropy`
and `message_repair`. After some rounds without changes, the interval backs off up to `IDLE_INTERVAL_NS`. A repaired
item is pushed on too, unless there are so many that this is a new member's initial sync.

    on_publish, on_message(News) -> Pusher -> News to the selected targets
    exchange timer               -> Digest -> the responses listed in `messages`
"""

from collections.abc import Iterable, Sequence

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
from mpreg_core.toolbox import Fetch, Fetched, ItemFetcher, ItemOffers, Offer
from mpreg_gossip_epidemic.anti_entropy import AntiEntropy
from mpreg_gossip_epidemic.codec import text_bytes, unpack
from mpreg_gossip_epidemic.message_repair import MessageRepair
from mpreg_gossip_epidemic.messages import (
    CARRIED_HOPS_MAX,
    PROTOCOL,
    WIRE,
    Branches,
    Carried,
    Digest,
    EpidemicMessage,
    Ids,
    Leaves,
    News,
    Packed,
    Pull,
    Stamps,
    Want,
)
from mpreg_gossip_epidemic.options import EpidemicOptions
from mpreg_gossip_epidemic.peers import Peers
from mpreg_gossip_epidemic.push import Pusher
from mpreg_gossip_epidemic.recent import Recent, Seen, version_id
from mpreg_gossip_epidemic.repair_lanes import RepairLanes
from mpreg_gossip_epidemic.repair_limits import PendingRequests, RepairSender
from mpreg_gossip_epidemic.selection import (
    Selection,
    exchange_target,
    must_cross,
    ring_target,
)

HOPS_MAX = 64
"""An item with this many hops is not forwarded: no path through a pool is that long."""

PUSH_REPAIRED_MAX = 64
"""A final repair message with at most this many items has them pushed on, up to so many kept items in a round."""

BUSY_ROUNDS = 3
IDLE_INTERVAL_NS = 8 * NS_PER_S
QUIET_ROUNDS_MAX = 32
"""After `BUSY_ROUNDS` rounds without anything new the interval doubles each round, up to `IDLE_INTERVAL_NS`."""

FILL_NS = 20 * NS_PER_MS
"""A new member starts its initial sync, and each further exchange of it, within this time."""

HOLD_INTERVALS = 8
HOLD_NS_MIN = 10_000 * NS_PER_MS
"""Messages are kept for this or `HOLD_INTERVALS`, whichever is longer, and advertised for half of that."""


class EpidemicCounters(Struct):
    """Counts since the machine was created."""

    delivered: int = 0
    duplicates: int = 0
    stale: int = 0
    malformed: int = 0
    exchanges: int = 0
    in_sync: int = 0  # digests that came in and were equal
    differing: int = 0


class EpidemicSnapshot(Struct, frozen=True):
    """Status for operators.

    `waiting`, `seen` and `recent` are current sizes. `pushed` counts items times targets, `dropped` items that did not
    fit the queue, `given` items sent as repairs, and `refused` repairs deferred by the rate limit.
    """

    counters: dict[str, int]
    live: int
    failed: int
    waiting: int
    pushed: int
    dropped: int
    seen: int
    recent: int
    given: int
    refused: int
    quiet_rounds: int


class EpidemicMachine:
    """One node's gossip in one pool. All four strategies are this machine; `selection` tells them apart."""

    def __init__(self, context: GossipContext, options: EpidemicOptions, selection: Selection) -> None:
        self._options = options
        self._selection = selection
        self._rng = context.rng
        self._replica = context.replica
        self._interval_ns = ns(options.interval)
        self._peers = Peers(context.me, selection.ranks)
        self._offers = ItemOffers(context.replica, PROTOCOL, WIRE)
        self._fetcher = ItemFetcher(context, self._was_seen, self._compare_again)
        self._pusher = Pusher(context.now_ns, options, selection, self._peers, context.rng)
        self._seen = Seen()
        self._recent = Recent(max(HOLD_INTERVALS * self._interval_ns, HOLD_NS_MIN), options.max_gossip_messages)
        self._repair_sender = RepairSender(context.now_ns, options, self._offers, self._recent)
        self._pending = PendingRequests(self._interval_ns // 2)
        size = options.max_message_size
        self._anti_entropy = AntiEntropy(context.replica, self._repair_sender, self._pending, size)
        self._messages = MessageRepair(self._recent, self._seen, self._repair_sender, self._pending, size)
        self._lanes = RepairLanes(selection, self._peers)
        self._counters = EpidemicCounters()
        self._exchange_ns: int | None = None
        self._fill: tuple[int, NodeId | None] | None = None  # when to make an extra exchange, and with whom
        self._quiet_rounds = 0
        self._repaired = 0  # kept items in this round. A long repair may come in many small messages.

    # the contract

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Update the peers. If more joined than were known, this node is new and syncs at once."""
        self._offers.on_members(members)
        self._fetcher.on_members(members)
        known = len(self._peers.live)
        joined = self._peers.update(members)
        if joined:
            self._reset_backoff(now_ns)
            if joined > known and self._fill is None:
                self._fill = (now_ns + int(self._rng.random() * FILL_NS), None)
        return NOTHING

    def on_round_trip(self, now_ns: int, peer: NodeId, rtt_ns: int) -> Effects:
        """Record a round-trip time for proximity selection."""
        self._peers.measured(peer, rtt_ns)
        return NOTHING

    def on_publish(self, now_ns: int, item: Item) -> Effects:
        """Push a local item, unless it was seen before."""
        id_ = version_id(item.key, item.stamp)
        if id_ in self._seen:
            return NOTHING
        carried = Carried(item, 1)
        self._remember(now_ns, id_, carried)
        self._pusher.add(id_, carried, None, self._selection.crosses)
        self._reset_backoff(now_ns)
        return self._pusher.push(now_ns)

    def on_message(self, now_ns: int, sender: NodeId, message: EpidemicMessage) -> Effects:
        """Dispatch a message."""
        match message:
            case News():
                return self._on_news(now_ns, sender, message)
            case Digest():
                return self._on_digest(now_ns, sender, message)
            case Packed():
                news = unpack(message)
                if news is None:
                    self._counters.malformed += 1
                    return NOTHING
                return self._on_news(now_ns, sender, news)
            case Branches():
                if not self._fetcher.may_compare(now_ns):
                    return NOTHING
                self._lanes.on_compared(sender, differs=True)
                return self._lanes.route(sender, self._anti_entropy.on_branches(now_ns, sender, message))
            case Leaves():
                return self._lanes.route(sender, self._anti_entropy.on_leaves(now_ns, sender, message))
            case Stamps():
                return self._lanes.route(sender, self._anti_entropy.on_stamps(now_ns, sender, message))
            case Want():
                return self._lanes.route(sender, self._anti_entropy.on_want(now_ns, sender, message))
            case Ids():
                return self._messages.on_ids(now_ns, sender, message)
            case Pull():
                return self._messages.on_pull(now_ns, sender, message)
            case Offer():
                return self._fetcher.on_offer(now_ns, sender, message)
            case Fetch():
                return self._repair_sender.on_fetch(now_ns, sender, message)
            case Fetched():
                return self._fetcher.on_fetched(now_ns, sender, message)

    def on_deadline(self, now_ns: int) -> Effects:
        """Run whichever is due of fetching, the push, the initial sync and the periodic exchange."""
        effects: list[Effect] = []
        if self._fetcher.due_ns is not None:
            effects += self._fetcher.on_deadline(now_ns)
        if self._pusher.due_ns is not None and self._pusher.due_ns <= now_ns:
            effects += self._pusher.flush(now_ns)
        if self._fill is not None and self._fill[0] <= now_ns:
            peer, self._fill = self._fill[1], None
            effects += self._compare(now_ns, [peer or exchange_target(self._selection, self._peers, self._rng)])
        if self._exchange_ns is not None and self._exchange_ns <= now_ns:
            effects += self._exchange(now_ns)
        return effects

    def next_deadline(self) -> int | None:
        """The earliest of the four."""
        due_ns = self._exchange_ns
        for other_ns in (self._pusher.due_ns, self._fill and self._fill[0], self._fetcher.due_ns):
            if other_ns is not None and (due_ns is None or other_ns < due_ns):
                due_ns = other_ns
        return due_ns

    def on_leave(self, now_ns: int) -> Effects:
        """Flush the push queue."""
        return self._pusher.flush(now_ns)

    def repair_bytes(self) -> int:
        """Return the size of what anti-entropy is fetching."""
        return self._fetcher.repair_bytes()

    def catch_up(self) -> CatchUp | None:
        """Return the progress of anti-entropy's fetches."""
        return self._fetcher.catch_up()

    def snapshot(self) -> EpidemicSnapshot:
        """Counts and lengths."""
        return EpidemicSnapshot(
            counters={name: getattr(self._counters, name) for name in EpidemicCounters.__struct_fields__},
            live=len(self._peers.live),
            failed=len(self._peers.failed),
            waiting=len(self._pusher.outgoing),
            pushed=self._pusher.copies,
            dropped=self._pusher.outgoing.dropped,
            seen=len(self._seen),
            recent=len(self._recent),
            given=self._repair_sender.items,
            refused=self._repair_sender.refusals,
            quiet_rounds=self._quiet_rounds,
        )

    # news

    def _on_news(self, now_ns: int, sender: NodeId, news: News) -> Effects:
        effects: list[Effect] = []
        taken: set[int] = set()
        stale: list[Item] = []
        push = not news.repair or not (news.more or len(news.items) > PUSH_REPAIRED_MAX)
        for carried in news.items:
            item = carried.item
            if not _is_valid(item):
                self._counters.malformed += 1
                continue
            id_ = version_id(item.key, item.stamp)
            seen = id_ in self._seen
            # A repaired item that was seen before has since been lost here. Store it, but do not push it again.
            is_duplicate = seen and (id_ in taken or not (news.repair and item.kept))
            is_news = not is_duplicate and self._replica.is_news(item)
            is_bulk = news.repair and self._fetcher.on_item(sender, item, is_news=is_news)
            if is_duplicate:
                self._counters.duplicates += 1
            elif not is_news:
                self._counters.stale += 1
                if news.repair and item.kept:
                    stale.append(item)
            else:
                taken.add(id_)
                effects.append(Emit(_delivered(carried)))
                onward = Carried(item, min(carried.hops + 1, CARRIED_HOPS_MAX))
                self._remember(now_ns, id_, onward)
                if news.repair and item.kept:
                    self._repaired += 1
                    is_bulk |= self._repaired > PUSH_REPAIRED_MAX
                if push and not seen and not is_bulk and carried.hops < HOPS_MAX:
                    self._pusher.add(id_, onward, sender, self._must_cross(sender, news, carried))
        if stale:
            effects += self._anti_entropy.on_stale(now_ns, sender, stale)
        if taken:
            self._counters.delivered += len(taken)
            self._learned(now_ns, sender, news, len(taken))
            effects += self._pusher.push(now_ns)
        return effects

    def _must_cross(self, sender: NodeId, news: News, carried: Carried) -> bool:
        return not news.repair and must_cross(self._selection, self._peers, self._options.fanout, sender, carried.hops)

    def _learned(self, now_ns: int, sender: NodeId, news: News, count: int) -> None:
        """Reset the backoff. After a large repair, continue the sync with the same member or another."""
        self._reset_backoff(now_ns)
        if not news.repair:
            return
        if news.more:
            self._compare_again(now_ns, sender)
        elif count > PUSH_REPAIRED_MAX and self._fill is None and not self._fetcher:
            self._fill = (now_ns + int(self._rng.random() * FILL_NS), None)

    def _compare_again(self, now_ns: int, peer: NodeId) -> None:
        self._pending.clear()
        self._fill = (now_ns + 1, peer)

    def _was_seen(self, key: str, stamp: int) -> bool:
        return version_id(key, stamp) in self._seen

    def _remember(self, now_ns: int, id_: int, carried: Carried) -> None:
        if id_ in self._seen:
            return
        self._seen.add(id_)
        if not carried.item.kept:
            self._recent.add(now_ns, id_, carried)

    # exchange

    def _reset_backoff(self, now_ns: int) -> None:
        """Schedule an exchange within one interval, because something changed."""
        self._quiet_rounds = 0
        if self._exchange_ns is None or self._exchange_ns > now_ns + self._interval_ns:
            self._exchange_ns = now_ns + int(self._rng.random() * self._interval_ns)

    def _exchange(self, now_ns: int) -> list[Effect]:
        peers, rng = self._peers, self._rng
        self._recent.expire(now_ns)
        self._repaired = 0
        backoff = Backoff(1, max(1, IDLE_INTERVAL_NS // self._interval_ns)).delay(self._quiet_rounds - BUSY_ROUNDS)
        self._quiet_rounds = min(self._quiet_rounds + 1, QUIET_ROUNDS_MAX)
        if backoff > 1:
            self._lanes.on_quiet()
        # While idle, alternate between the ring successor and a selected member: one small datagram a round.
        targets: list[NodeId | None] = []
        if backoff == 1 or rng.random() < 0.5:
            targets.append(ring_target(self._selection, peers))
        if backoff == 1 or not targets:
            targets.append(exchange_target(self._selection, peers, rng))
        # A failed member may only be partitioned. Trying one in proportion to their share finds a healed partition
        # within an interval, while one dead member costs the pool one datagram.
        failed = len(peers.failed)
        if failed and rng.random() * (failed + len(peers.live)) < failed:
            targets.append(rng.choice(peers.failed))
        if not peers.live and not failed:
            self._exchange_ns = None
            return []
        self._exchange_ns = now_ns + max(1, int(self._interval_ns * backoff * (0.75 + 0.5 * rng.random())))
        return self._compare(now_ns, targets)

    def _compare(self, now_ns: int, targets: Iterable[NodeId | None]) -> list[Effect]:
        to = tuple(dict.fromkeys(peer for peer in targets if peer is not None))
        if not to:
            return []
        self._counters.exchanges += len(to)
        return [Send(to, Digest(self._replica.root(), self._recent.slices(now_ns)))]

    def _on_digest(self, now_ns: int, sender: NodeId, message: Digest) -> Effects:
        branches = self._anti_entropy.on_root(sender, message.root)
        self._lanes.on_compared(sender, differs=bool(branches))
        if branches and not self._fetcher.may_compare(now_ns):
            return self._messages.on_digest(now_ns, sender, message)
        sends = self._lanes.route(sender, branches) + self._messages.on_digest(now_ns, sender, message)
        if sends:
            self._counters.differing += 1
            self._reset_backoff(now_ns)
        else:
            self._counters.in_sync += 1
        return sends


def _is_valid(item: Item) -> bool:
    return (
        URGENT <= item.priority <= BULK
        and 0 <= item.stamp < 1 << 63
        and len(item.payload) <= ITEM_BYTES_MAX
        and 0 < text_bytes(item.key) <= KEY_BYTES_MAX
        and len(item.origin) <= KEY_BYTES_MAX
    )


def _delivered(carried: Carried) -> Delivered:
    item = carried.item
    return Delivered(
        item.key, item.stamp, item.payload, item.origin, item.born_ms, carried.hops, item.kept, item.priority
    )
