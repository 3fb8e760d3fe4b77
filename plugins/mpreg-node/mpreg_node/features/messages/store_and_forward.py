"""Store and forward: at-least-once messages are spooled and retransmitted until each next hop acknowledges them.

Such a message is always sent directly, never by gossip. Each node keeps it in a journal until the next hops have taken
custody of it (custody transfer, RFC 4838 section 3.10). So it survives lost frames, and the restart of any node on its
path that has a disk. It may be delivered twice. The next hops are looked up for each retransmission, because hubs fail
over and subscribers move. `kernel/pacer.py` sends no second copy while the first is on its way.

The plain subscribers and each queue group have separate entries. For a group, the message goes to one next hop. That
node accepts it only if it has a member of the group or a further route to one. Otherwise the sender tries another.

A leaf passes its messages to its hub, which then acts as their first node, also for the other leaves of the pool.

No entry expires. If room is needed, those for absent receivers are evicted, and that is reported. All others hold their
publishers back, also those that a subscriber here has yet to read (`backlogs.py`). An entry for a bound queue
(`bound_queues.py`) is never evicted. A hub that drains may never return, so it passes such entries to another hub.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial

from msgspec import structs

from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import CUSTODY_MESSAGES_MAX, RECENT_BYTES_MAX, RECENT_MESSAGES_MAX
from mpreg_core.names import matches
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.messages.backlogs import Backlogs
from mpreg_node.features.messages.bound_queues import BINDINGS
from mpreg_node.features.messages.fanout import Fanout
from mpreg_node.features.messages.records import Deliver, MessageRecord, TookCustody, message_item
from mpreg_node.features.messages.spool import Account, Key, Spool, SpooledMessage, SpoolEntry
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL, JournaledStore
from mpreg_node.features.shared.notices import Counts, is_expected, is_present
from mpreg_node.kernel.pacer import Pacer
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.channels import CONTROL_CHANNEL

RETRANSMIT_NS = (NS_PER_S, 2 * NS_PER_S, 5 * NS_PER_S, 10 * NS_PER_S)
"""Retransmission back-off. The last value repeats."""

OPEN_AGAIN_NS = NS_PER_S // 2
JOIN_GRACE_NS = 15 * NS_PER_S
"""For this long after joining a pool, a node may not know all interests: members reconnect slowly."""

UNSETTLED_NS = 5 * NS_PER_S
"""For this long after a membership change, a node may not know all interests."""

LINGER_NS = 2 * NS_PER_S
"""Least time that the first node keeps a message, for subscribers that are moving to another hub."""

BACK_TRIES = 2
"""After this many tries, a queue group is also searched in the message's source pool."""

ASKED_MAX = 16_384

PURGE_NS = 100 * NS_PER_MS
"""Time after a scan that made no room, before the next one."""

NEVER_MS = 1 << 62

HAND_OVER_BATCH, HAND_OVER_NS = 256, NS_PER_S // 2
"""Pace of a draining node. A whole spool in one step would pause it, and overflow its outbox."""


class StoreAndForward:
    """Retransmits and acknowledges the messages in the spool `kept`."""

    def __init__(self, state: NodeState, fanout: Fanout, pacer: Pacer) -> None:
        self._pacer = pacer
        self._state = state
        self._fanout = fanout
        self.kept = Spool(fanout.wildcards)
        self.backlogs = Backlogs(state, self.kept, fanout, self._on_read, self._on_returned)
        self.on_progress: Callable[[str], None] = lambda message_id: None
        self.journaled = JournaledStore(state, self.kept, CUSTODY_JOURNAL, "its messages are then lost")
        self._recent: BoundedCache[str, MessageRecord] = BoundedCache(RECENT_MESSAGES_MAX, RECENT_BYTES_MAX)
        self._asked: OrderedDict[Key, tuple[NodeId, int]] = OrderedDict()  # a group's message -> sender, `hops`
        self._purged_ns = -NS_PER_S
        self.due: TimerQueue[Key] = TimerQueue(self.on_deadline)

    def __len__(self) -> int:
        return len(self.kept)

    def has_room(self, record: MessageRecord, publisher: str = "", queue: str = "") -> bool:
        """Return True if a message fits, as `Spool.has_room` does. Make room first, oldest entries first.

        An entry that nobody waits for goes. One for absent receivers leaves its accounts, and goes only if the whole
        spool is nearly full.
        """
        if self.kept.has_room(record, publisher, queue):
            return True
        if self._state.now_ns - self._purged_ns < PURGE_NS:
            return False
        idle = (entry for entry in self.kept if not self._has_receiver(entry))
        absent = []
        for entry in idle:
            if entry.waiting or entry.kept.group or entry.is_unconfirmed:
                self.kept.charge(entry, ())
                absent.append(entry)
            else:
                self._forget(entry)
            if not self.kept.is_nearly_full() and self.kept.has_room(record, publisher, queue):
                return True
        for entry in absent:
            if self.kept.has_room(record, publisher, queue) or not self.kept.is_nearly_full():
                break
            self._count_lost("CUSTODY_MESSAGES_MAX" if 2 * len(self) > CUSTODY_MESSAGES_MAX else "CUSTODY_BYTES_MAX")
            self._forget(entry)
        if not (has_room := self.kept.has_room(record, publisher, queue)):
            self._purged_ns = self._state.now_ns
        return has_room

    def _has_receiver(self, entry: SpoolEntry) -> bool:
        if entry.kept.key in self.backlogs or self._is_bound(entry):
            return True
        return any(self._is(is_present, *hop) for hop in entry.waiting)

    def _is_bound(self, entry: SpoolEntry) -> bool:
        return bool(entry.kept.group) and entry.kept.group in self._fanout.bound.matching(entry.kept.record.topic)

    def _is(self, counts: Counts, pool: PoolId, node: NodeId) -> bool:
        """Apply `counts` to a next hop. A member of a pool that this node has left never counts."""
        stack = self._state.stacks.get(pool)
        return stack is not None and counts(stack, node)

    def missed(self, pattern: str) -> list[MessageRecord]:
        """Return the recent messages that a subscriber may have missed while it moved here from another hub.

        No node would retransmit them, because this hub has acknowledged them. An overflow of the cache is counted.
        """
        if self._state.now_ns < self._recent.incomplete_until_ns:
            self._state.exceeded("RECENT_MESSAGES_MAX" if self._recent.was_too_many else "RECENT_BYTES_MAX")
        return [record for record in self._recent.things(self._state.now_ns) if matches(pattern, record.topic)]

    def _remember(self, record: MessageRecord, for_ns: int) -> None:
        now_ns = self._state.now_ns
        self._recent.keep(now_ns, record.id, record, now_ns + for_ns, record.size)

    # accepting

    def take(self, record: MessageRecord, born_ms: int, publisher: str, *, is_unconfirmed: bool) -> None:
        """Keep a message of this node for the plain subscribers and for all groups. See `SpoolEntry` for the rest."""
        self._remember(record, LINGER_NS)
        self._add(SpoolEntry(self._kept(record, born_ms), publisher=publisher, is_unconfirmed=is_unconfirmed))

    def take_for_queues(self, record: MessageRecord, born_ms: int) -> None:
        """Keep a message of this node for the queues that are bound to its topic, and for nobody else."""
        for group in sorted(self._fanout.bound.matching(record.topic)):
            self._add(SpoolEntry(self._kept(record, born_ms, group)))

    def take_from(self, record: MessageRecord, source: NodeId, deliver: Deliver) -> None:
        """Spool a received message for the plain subscribers, and for all groups that are not served."""
        self._remember(record, LINGER_NS)
        kept = self._kept(record, deliver.born_ms, "", "" if deliver.relay else deliver.pool, deliver.served)
        taken = {(deliver.pool, source)} if deliver.relay else set()
        self._add(SpoolEntry(kept, taken=taken, is_unconfirmed=deliver.unconfirmed))

    def take_for_group(self, record: MessageRecord, source: NodeId, deliver: Deliver) -> bool:
        """Spool a received message for a queue group. Return False if the only route to it is back to the sender."""
        group, topic = deliver.group, record.topic
        if self._asked.get((record.id, group)) == (source, deliver.hops):
            return True  # a duplicate: the acknowledgement was lost
        came = "" if deliver.relay else deliver.pool
        others, but = self._other_stacks(came), source if deliver.relay else ""
        if group not in self._fanout.local.queues(topic) and self._fanout.serving(others, group, topic, but) is None:
            return False
        self._asked[record.id, group] = source, deliver.hops
        if len(self._asked) > ASKED_MAX:
            self._asked.popitem(last=False)
        kept = structs.replace(self._kept(record, deliver.born_ms, group, came), hops=deliver.hops)
        self._add(SpoolEntry(kept), but)
        return True

    def take_for_queue(self, record: MessageRecord, source: NodeId, deliver: Deliver) -> bool:
        """As `take_for_group`, for a bound queue. A duplicate goes on, because the queue deduplicates."""
        group, came = deliver.group, "" if deliver.relay else deliver.pool
        route = self._fanout.serving(self._other_stacks(came), group, record.topic, source)
        if self._state.draining and (route is None or (route[0].pool, route[1]) not in self._heirs()):
            return False
        if (held := self.kept.get((record.id, group))) is not None:
            return all(node != source for _, node in held.waiting)  # else each would leave it to the other
        entry = SpoolEntry(self._kept(record, deliver.born_ms, group, came))
        relieves_sender = deliver.relay and self._is_bound(entry)  # it may have no disk, or be about to leave
        if (route is None and not relieves_sender) or not self.has_room(record, queue=group):
            return False
        self._add(entry, source)
        return True

    def _kept(
        self, record: MessageRecord, born_ms: int, group: str = "", came: PoolId = "", served: tuple[str, ...] = ()
    ) -> SpooledMessage:
        return SpooledMessage(record, born_ms, NEVER_MS, group, came, served)

    def _add(self, entry: SpoolEntry, but: NodeId = "") -> None:
        entry.since_ns = self._state.now_ns
        if not entry.kept.group and not entry.kept.came:
            entry.open_ns = self._state.now_ns + LINGER_NS
        entry.accounts = self._accounts(entry)
        self.kept.put(entry)
        if not entry.kept.group:
            for token in self._fanout.local.acknowledging(entry.kept.record.topic):
                self.backlogs.add(entry.kept.key, token)
        self._forward(entry, but)

    def _on_read(self, key: Key) -> None:
        if (entry := self.kept.get(key)) is not None:
            entry.is_read = True
            self._end_if_done(entry)

    def _on_returned(self, key: Key, token: int) -> None:
        if (entry := self.kept.get(key)) is not None:
            entry.returned_by = token
            self.due.set(key, self._state.now_ns)

    def keep_for_return(self, token: int) -> None:
        """Remember the unread messages of a subscriber whose connection has ended: it may not have got them all."""
        for entry in filter(None, map(self.kept.get, self.backlogs.unread_by(token))):
            self._remember(entry.kept.record, JOIN_GRACE_NS)

    def is_passed_on(self, record: MessageRecord) -> bool:
        """True if no other node has yet to take a message of this node."""
        groups = ("", *self._fanout.groups(record.topic))
        entries = filter(None, (self.kept.get((record.id, group)) for group in groups))
        return not any(entry.waiting or (self._is_bound(entry) and not entry.taken) for entry in entries)

    def acknowledge(self, source: NodeId, took: TookCustody) -> None:
        """Acknowledge a message to its sender, once it is durable here."""
        address = self._state.address_of(source)
        if address is not None:
            self.journaled.when_durable(lambda: self._state.send((address,), CONTROL_CHANNEL, "gossip", took))

    def on_taken(self, source: NodeId, took: TookCustody) -> None:
        """Handle the acknowledgement of a next hop."""
        entry = self.kept.get((took.id, took.group))
        if entry is not None and (took.pool, source) in entry.waiting:
            entry.waiting.remove((took.pool, source))
            entry.taken.add((took.pool, source))
            self._pacer.cancel(source, "gossip", (took.pool, entry.kept.key))
            entry.is_unconfirmed = False
            self._end_if_done(entry)
            self.on_progress(took.id)

    # draining

    def on_draining(self) -> None:
        """Pass on the messages for bound queues now: this node may stop before their next retransmission."""
        entries = filter(self._is_bound, self.kept) if self._fanout.bound.by_key else ()
        for number, entry in enumerate(entries):
            if number < HAND_OVER_BATCH:
                self._forward(entry)
            else:
                self.due.set(entry.kept.key, self._state.now_ns + number // HAND_OVER_BATCH * HAND_OVER_NS)

    def for_queues(self) -> int:
        """Return the number of messages that wait here for bound queues."""
        return sum(map(self._is_bound, self.kept)) if self._fanout.bound.by_key else 0

    def to_hand_over(self) -> int:
        """Return the number of those, unless there is no hub that could take them."""
        return count if (count := self.for_queues()) and self._heirs() else 0

    def _heirs(self) -> list[tuple[PoolId, NodeId]]:
        """Return the hubs that can keep messages for bound queues in place of this node."""
        return [
            (stack.pool, it.id)
            for stack in self._state.lowest_first()
            for it in stack.table.present()
            if it.tier != "cluster" and it.status == "alive" and not it.draining
        ]

    def _hands_over(self, entry: SpoolEntry) -> bool:
        return self._state.draining and self._is_bound(entry)

    def _choose_heir(self, entry: SpoolEntry, but: NodeId) -> None:
        """Unless the entry's next hop can keep it, choose a hub that can, if possible one with a route to the queue."""
        heirs, kept = self._heirs(), entry.kept
        if heirs and entry.waiting.isdisjoint(heirs):
            route = self._fanout.serving(self._state.lowest_first(), kept.group, kept.record.topic, but)
            routed = [hop for hop in heirs if route is not None and hop[1] == route[1]]
            entry.waiting = {self._state.rng.choice(routed or heirs)}

    # forwarding

    def _other_stacks(self, came: PoolId) -> list[PoolStack]:
        return [stack for stack in self._state.lowest_first() if stack.pool != came]

    def _forward(self, entry: SpoolEntry, but: NodeId = "") -> None:
        """Look up the next hops, and send to those that have not acknowledged. A group is never routed to `but`."""
        if not entry.kept.group:
            self._update_next_hops(entry)
        elif entry.kept.key not in self.backlogs and not any(self._is_underway(entry, *hop) for hop in entry.waiting):
            self._choose_group_member(entry, but)
            if self._hands_over(entry):
                self._choose_heir(entry, but)
        if self.kept.get(entry.kept.key) is None:
            return
        self._send(entry)
        is_open = self._expects_subscribers(entry)
        again_ns = OPEN_AGAIN_NS if is_open else RETRANSMIT_NS[min(entry.tries, len(RETRANSMIT_NS) - 1)]
        entry.tries += not is_open
        self.due.set(entry.kept.key, self._state.now_ns + again_ns)
        self._end_if_done(entry)

    def _update_next_hops(self, entry: SpoolEntry) -> None:
        """Update the next hops of a message for plain subscribers, and add entries for new queue groups.

        A failed hub may return, so it is still awaited, also after its pool has forgotten it. The subscribers behind an
        absent member may now be in any pool.
        """
        if absent := sorted(hop for hop in entry.waiting if not self._is(is_present, *hop)):
            entry.waiting.difference_update(hop for hop in absent if not self._may_return(entry, *hop))
            awaited = tuple(hop for hop in absent if hop in entry.waiting)
            is_news, entry.kept = awaited != entry.kept.awaited, structs.replace(entry.kept, came="", awaited=awaited)
            if is_news:
                self.kept.put(entry)
        kept = entry.kept
        answer = self._fanout.answers.get(kept.record.topic)
        is_only_for_groups = answer is not None and not answer.nodes  # as the hub of this leaf says
        for stack in () if is_only_for_groups else self._other_stacks(entry.kept.came):
            wanting = self._fanout.wanting(stack, kept.record.topic, is_expected)
            entry.waiting.update((stack.pool, node) for node in wanting if node != self._state.id)
        entry.waiting -= entry.taken
        if entry.is_unconfirmed and self._fanout.receivers(kept.record.topic):
            entry.is_unconfirmed = False
        if any(self._fanout.is_gateway(node) for _, node in entry.taken) and self._fanout.propagation.is_gateway_alive:
            return  # the hub looks for more groups now
        unknown = sorted(self._fanout.groups(kept.record.topic) - set(kept.served))
        if unknown:
            entry.kept = structs.replace(kept, served=tuple(sorted({*kept.served, *unknown})))
            self.kept.put(entry)  # else the groups get it again after a restart
            for group in unknown:
                self._add(
                    SpoolEntry(self._kept(kept.record, kept.born_ms, group, kept.came), publisher=entry.publisher)
                )

    def _may_return(self, entry: SpoolEntry, pool: PoolId, node: NodeId) -> bool:
        """True for a failed hub. If it was awaited, also while this node knows nothing of it."""
        stack, was_awaited = self._state.stacks.get(pool), (pool, node) in entry.kept.awaited
        return was_awaited if stack is None or stack.table.get(node) is None else is_expected(stack, node)

    def _choose_group_member(self, entry: SpoolEntry, but: NodeId) -> None:
        """Choose a local member of the entry's queue group, or else a next hop, anew at each try."""
        kept = entry.kept
        is_for_queue = kept.group.startswith(BINDINGS)
        if is_for_queue and self._fanout.bound.enqueue(kept.record, kept.group, partial(self._on_stored, kept.key)):
            entry.waiting.clear()
            return
        load, goes_on = partial(self.backlogs.load, entry.returned_by), is_for_queue or self._is_stuck_here(entry, but)
        if not goes_on and (token := self._fanout.give(kept.record, kept.group, load)) is not None:
            member = self._fanout.local[token]
            entry.waiting.clear()
            if member.client or member.acknowledges:
                self.backlogs.add(kept.key, token)
            else:
                self._forget(entry)
            return
        if entry.tries >= BACK_TRIES and kept.came:
            entry.kept = kept = structs.replace(kept, came="")
        entry.waiting.clear()
        found = self._fanout.serving(self._other_stacks(entry.kept.came), kept.group, kept.record.topic, but)
        if found is not None:
            stack, node = found
            entry.waiting.add((stack.pool, node))
            if self._asked.get(kept.key) == (node, 0):
                del self._asked[kept.key]  # that node counts no hops, and may send it back for good reason

    def _is_stuck_here(self, entry: SpoolEntry, but: NodeId) -> bool:
        """True if the group's only member here has returned the message, and another node has a member."""
        group, topic = entry.kept.group, entry.kept.record.topic
        if not entry.returned_by or self._fanout.local.members(group, topic) != {entry.returned_by}:
            return False
        return self._fanout.has_remote_member(group, topic, but)

    def _on_stored(self, key: Key) -> None:
        if (entry := self.kept.get(key)) is not None:
            self._forget(entry)

    def _send(self, entry: SpoolEntry) -> None:
        kept, item = entry.kept, None
        for pool, node in sorted(entry.waiting):
            stack = self._state.stacks.get(pool)
            member = stack.table.member(node) if stack is not None else None
            if member is not None and not self._is_underway(entry, pool, node):
                item = item or message_item(kept.record, kept.born_ms)
                relay = self._fanout.is_gateway(node) or self._hands_over(entry)
                how = kept.served, kept.group, relay, entry.is_unconfirmed, kept.hops + 1 if kept.group else 0
                deliver = Deliver(pool, item.key, item.payload, item.born_ms, *how)
                self._pacer.send(member, "gossip", (pool, kept.key), deliver, len(item.key) + len(item.payload))

    def _is_underway(self, entry: SpoolEntry, pool: PoolId, node: NodeId) -> bool:
        return self._pacer.is_underway(node, "gossip", (pool, entry.kept.key))

    def _end_if_done(self, entry: SpoolEntry) -> None:
        is_taken = entry.is_read or bool(entry.taken)
        is_done = is_taken if entry.kept.group else not entry.waiting and not self._expects_subscribers(entry)
        if is_done and entry.kept.key not in self.backlogs:
            if entry.is_unconfirmed:
                self._count_lost("UNCLAIMED_S_MAX")
            self._forget(entry)

    def _expects_subscribers(self, entry: SpoolEntry) -> bool:
        """Return True while there may be subscribers that this node does not know yet."""
        now_ns, settings = self._state.now_ns, self._state.settings
        is_alone = settings.tier == "global" or (settings.home_hub is None and not settings.seeds)
        if now_ns < entry.open_ns or (self._state.phase in ("starting", "joining") and not is_alone):
            return True
        return any(
            now_ns - stack.entered_ns < JOIN_GRACE_NS or now_ns - stack.changed_ns < UNSETTLED_NS
            for stack in self._other_stacks(entry.kept.came)
        )

    def _count_lost(self, limit: str) -> None:
        self._state.count("mpreg_messages_expired_total")
        self._state.exceeded(limit)

    def _forget(self, entry: SpoolEntry) -> None:
        for pool, node in entry.waiting:
            self._pacer.cancel(node, "gossip", (pool, entry.kept.key))
        self.kept.remove(entry.kept.key)
        self.due.cancel(entry.kept.key)

    def on_deadline(self) -> None:
        """Retransmit unacknowledged messages, and drop those whose binding has ended."""
        for key in self.due.pop_due(self._state.now_ns):
            entry = self.kept.get(key)
            assert entry is not None
            if self._fanout.bound.is_unbound(entry):
                self._state.count("mpreg_messages_expired_total")
                self._forget(entry)
            else:
                self._forward(entry)

    def restore(self) -> None:
        """Restore the spool of an earlier process run, and route its messages anew. Raises `StorageError`."""
        self.journaled.restore(self.kept.restore)
        now_ns = self._state.now_ns
        for entry in self.kept:
            entry.kept, entry.open_ns = structs.replace(entry.kept, came=""), now_ns + JOIN_GRACE_NS
            entry.since_ns = now_ns
            self.kept.charge(entry, self._accounts(entry))
            self.due.set(entry.kept.key, now_ns)
            if not entry.kept.group:
                self._remember(entry.kept.record, JOIN_GRACE_NS)

    def _accounts(self, entry: SpoolEntry) -> tuple[Account, ...]:
        group = entry.kept.group
        return self.kept.accounts_of(entry.kept.record, entry.publisher, group if group.startswith(BINDINGS) else "")
