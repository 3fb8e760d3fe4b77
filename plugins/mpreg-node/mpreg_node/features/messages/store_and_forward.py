"""Messages that this node has taken custody of: kept, and repeated, until the next nodes have taken them on.

A message that is to arrive at least once goes from node to node like any other, but straight, and whoever has one keeps
it in a journal until those that want it next say that they took it on in their turn (custody transfer, RFC 4838 section
3.10). So it survives lost frames, and the crash and restart of any node on its way that has a disk; it may come twice.
Who wants it is looked up each time it is sent again, for hubs fail over and subscribers move meanwhile.

The plain subscribers and each queue group are cared for apart. For a group it goes to one next node, which takes it on
only if it knows a member itself, or another node that does: else whoever asked it asks another.

A leaf gives its messages to its hub, which then acts as their first node, also for the other leaves of the pool.
"""

from collections import OrderedDict

from msgspec import structs

from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import CUSTODY_MESSAGES_MAX, CUSTODY_S_MAX, RECENT_BYTES_MAX, RECENT_MESSAGES_MAX
from mpreg_core.names import matches
from mpreg_core.units import MS_PER_S, NS_PER_S
from mpreg_node.features.bounded_cache import BoundedCache
from mpreg_node.features.messages.fanout import Audience
from mpreg_node.features.messages.records import Deliver, MessageRecord, TookCustody, message_item
from mpreg_node.features.messages.spool import Entry, Kept, KeptMessages, Key
from mpreg_node.features.notices import Counts, is_expected, is_present
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.storage.journaled_store import CUSTODY_JOURNAL, JournaledStore
from mpreg_node.wire.channels import CONTROL_CHANNEL

AGAIN_NS = (NS_PER_S, 2 * NS_PER_S, 5 * NS_PER_S, 10 * NS_PER_S)
"""Until it is sent again; the last one repeats."""

OPEN_AGAIN_NS = NS_PER_S // 2
YOUNG_NS = 15 * NS_PER_S
"""So long after this node entered a pool it may not know who wants what: those that lost it come back at leisure."""

UNSETTLED_NS = 5 * NS_PER_S
"""The same, after members came or went."""

LINGER_NS = 2 * NS_PER_S
"""The first node keeps a message so long in any case: somebody who is on the way to another hub is not forgotten."""

BACK_TRIES = 2
"""After so many tries a group is looked for in the pool that its message came from, too."""

CLIENT = "client"
"""In place of a pool, where a client is to acknowledge."""

CLIENT_NS = 60 * NS_PER_S
"""How long a client may be about it before another member of its group gets the message as well."""

ASKED_MAX = 16_384


class Custody:
    """What becomes of the messages that are `kept`."""

    def __init__(self, state: NodeState, audience: Audience) -> None:
        self._state = state
        self._audience = audience
        self.kept = KeptMessages()
        self.journaled = JournaledStore(state, self.kept, CUSTODY_JOURNAL, "the messages in it are lost then")
        self._recent: BoundedCache[str, MessageRecord] = BoundedCache(RECENT_MESSAGES_MAX, RECENT_BYTES_MAX)
        self._asked: OrderedDict[Key, NodeId] = OrderedDict()  # who asked for a group's messages that were taken on
        self._purged_ns = -NS_PER_S
        self.due: TimerQueue[Key] = TimerQueue(self.on_deadline)

    def __len__(self) -> int:
        return len(self.kept)

    def has_room(self, size: int, publisher: str = "") -> bool:
        """True if one more can be taken on. Messages that wait for failed members only make room, the oldest first."""
        if self.kept.has_room(size, publisher):
            return True
        if self._state.now_ns - self._purged_ns < NS_PER_S:
            return False
        for entry in self.kept:
            if not any(self._is(is_present, *place) for place in entry.waiting):
                if entry.waiting or entry.kept.group or entry.is_unconfirmed:
                    self._count_lost(
                        "CUSTODY_MESSAGES_MAX" if len(self) >= CUSTODY_MESSAGES_MAX else "CUSTODY_BYTES_MAX"
                    )
                self._forget(entry)
                if self.kept.has_room(size, publisher):
                    return True
        self._purged_ns = self._state.now_ns  # all wait for somebody alive: not looked through for each message
        return False

    def _is(self, counts: Counts, pool: PoolId, node: NodeId) -> bool:
        """As `counts` says of a member. A client is there, and nobody in a pool that this node has left."""
        stack = self._state.stacks.get(pool)
        return pool == CLIENT or (stack is not None and counts(stack, node))

    def missed(self, pattern: str) -> list[MessageRecord]:
        """The messages of a moment ago that a subscriber may have missed on its way here from another hub.

        Nobody would send them again, for this hub has taken them on. It is counted if some had no room.
        """
        if self._state.now_ns < self._recent.incomplete_until_ns:
            self._state.exceeded("RECENT_MESSAGES_MAX" if self._recent.was_too_many else "RECENT_BYTES_MAX")
        return [record for record in self._recent.things(self._state.now_ns) if matches(pattern, record.topic)]

    def _remember(self, record: MessageRecord, for_ns: int) -> None:
        now_ns = self._state.now_ns
        self._recent.keep(now_ns, record.id, record, now_ns + for_ns, len(record.payload))

    # taking on

    def take(self, record: MessageRecord, born_ms: int, publisher: str, *, is_unconfirmed: bool) -> None:
        """Keep a message of this node for the plain subscribers and for all groups. See `Entry` for the rest."""
        self._remember(record, LINGER_NS)
        self._keep(Entry(self._kept(record, born_ms), publisher=publisher, is_unconfirmed=is_unconfirmed))

    def take_from(self, record: MessageRecord, source: NodeId, deliver: Deliver) -> None:
        """A message came for the plain subscribers, and for all groups that are not served."""
        self._remember(record, LINGER_NS)
        kept = self._kept(record, deliver.born_ms, "", "" if deliver.relay else deliver.pool, deliver.served)
        taken = {(deliver.pool, source)} if deliver.relay else set()
        self._keep(Entry(kept, taken=taken, is_unconfirmed=deliver.unconfirmed))

    def take_for_group(self, record: MessageRecord, source: NodeId, deliver: Deliver) -> bool:
        """A message came for a queue group. False if this node knows nobody of it but by who sent it."""
        group, topic = deliver.group, record.topic
        if self._asked.get((record.id, group)) == source:
            return True  # it was taken on, and the word of it lost
        came = "" if deliver.relay else deliver.pool
        others, but = self._other_stacks(came), source if deliver.relay else ""
        if (
            group not in self._audience.local.queues(topic)
            and self._audience.serving(others, group, topic, but) is None
        ):
            return False
        self._asked[record.id, group] = source
        if len(self._asked) > ASKED_MAX:
            self._asked.popitem(last=False)
        self._keep(Entry(self._kept(record, deliver.born_ms, group, came)), but)
        return True

    def _kept(
        self, record: MessageRecord, born_ms: int, group: str = "", came: PoolId = "", served: tuple[str, ...] = ()
    ) -> Kept:
        return Kept(record, born_ms, self._state.wall_ms + CUSTODY_S_MAX * MS_PER_S, group, came, served)

    def _keep(self, entry: Entry, but: NodeId = "") -> None:
        entry.since_ns = self._state.now_ns
        if not entry.kept.group and not entry.kept.came:
            entry.open_ns = self._state.now_ns + LINGER_NS
        self.kept.put(entry)
        self._go(entry, but)

    def acknowledge(self, source: NodeId, took: TookCustody) -> None:
        """Tell the node that a message came from that it may forget it, once that is safe."""
        address = self._state.address_of(source)
        if address is not None:
            self.journaled.when_durable(lambda: self._state.send((address,), CONTROL_CHANNEL, "gossip", took))

    def on_taken(self, source: NodeId, took: TookCustody) -> None:
        """A next node has taken a message on."""
        entry = self.kept.get((took.id, took.group))
        if entry is not None and (took.pool, source) in entry.waiting:
            entry.waiting.remove((took.pool, source))
            entry.taken.add((took.pool, source))
            entry.is_unconfirmed = False
            self._end_if_done(entry)

    def on_gone(self, client: str, group: str = "") -> None:
        """A client went away, or left a queue group: what it is not done with is for others."""
        for entry in self.kept:
            if (CLIENT, client) in entry.waiting and group in ("", entry.kept.group):
                entry.waiting.clear()
                entry.client_ns = 0
                self.due.set(entry.kept.key, self._state.now_ns)

    # on the way

    def _other_stacks(self, came: PoolId) -> list[PoolStack]:
        return [stack for stack in self._state.lowest_first() if stack.pool != came]

    def _go(self, entry: Entry, but: NodeId = "") -> None:
        """Find the next nodes, as of now, and send it to those that have not taken it on. A group is not `but`'s."""
        if entry.kept.group:
            self._choose(entry, but)
        else:
            self._look_around(entry)
        if self.kept.get(entry.kept.key) is None:
            return
        self._send(entry)
        is_open = self._is_open(entry)
        again_ns = OPEN_AGAIN_NS if is_open else AGAIN_NS[min(entry.tries, len(AGAIN_NS) - 1)]
        entry.tries += not is_open
        self.due.set(entry.kept.key, self._state.now_ns + again_ns)
        self._end_if_done(entry)

    def _look_around(self, entry: Entry) -> None:
        """Of a message for plain subscribers: whoever wants it. Nodes that are not there are waited for no longer.

        A failed hub may come back, and is waited for. What was behind those that went may be in any pool now.
        """
        for pool, node in tuple(entry.waiting):
            if not self._is(is_present, pool, node):
                entry.kept = structs.replace(entry.kept, came="")
            if not self._is(is_expected, pool, node):
                entry.waiting.remove((pool, node))
        kept = entry.kept
        answer = self._audience.answers.get(kept.record.topic)
        is_only_for_groups = answer is not None and not answer.nodes  # as the hub of this leaf says
        for stack in () if is_only_for_groups else self._other_stacks(entry.kept.came):
            wanting = self._audience.wanting(stack, kept.record.topic, is_expected)
            entry.waiting.update((stack.pool, node) for node in wanting if node != self._state.id)
        entry.waiting -= entry.taken
        if entry.is_unconfirmed and self._audience.receivers(kept.record.topic):
            entry.is_unconfirmed = False
        if (
            any(self._audience.is_gateway(node) for _, node in entry.taken)
            and self._audience.propagation.is_gateway_alive
        ):
            return  # the hub looks for more groups now
        unknown = sorted(self._audience.groups(kept.record.topic) - set(kept.served))
        if unknown:
            entry.kept = structs.replace(kept, served=tuple(sorted({*kept.served, *unknown})))
            self.kept.put(entry)  # else the groups get it again after a restart
            for group in unknown:
                self._keep(Entry(self._kept(kept.record, kept.born_ms, group, kept.came), publisher=entry.publisher))

    def _choose(self, entry: Entry, but: NodeId) -> None:
        """Of a message for a queue group: a member here, or a next node, which is another one at each try."""
        kept = entry.kept
        if self._state.now_ns < entry.client_ns:
            return
        client = self._audience.give(kept.record, kept.group)
        if client == "":
            self._forget(entry)
            return
        if client is not None:
            entry.waiting, entry.client_ns = {(CLIENT, client)}, self._state.now_ns + CLIENT_NS
            return
        if entry.tries >= BACK_TRIES and kept.came:
            entry.kept = kept = structs.replace(kept, came="")
        entry.waiting.clear()
        found = self._audience.serving(self._other_stacks(entry.kept.came), kept.group, kept.record.topic, but)
        if found is not None:
            stack, node = found
            entry.waiting.add((stack.pool, node))
            if self._asked.get(kept.key) == node:
                del self._asked[kept.key]  # it is theirs again, and may come back for good reason

    def _send(self, entry: Entry) -> None:
        kept = entry.kept
        item = message_item(kept.record, kept.born_ms)
        for pool, node in sorted(entry.waiting):
            stack = self._state.stacks.get(pool)
            member = stack.table.member(node) if stack is not None else None
            if member is not None:
                relay = self._audience.is_gateway(node)
                deliver = Deliver(
                    pool, item.key, item.payload, item.born_ms, kept.served, kept.group, relay, entry.is_unconfirmed
                )
                self._state.send((member.address,), CONTROL_CHANNEL, "gossip", deliver)

    def _end_if_done(self, entry: Entry) -> None:
        is_done = bool(entry.taken) if entry.kept.group else not entry.waiting and not self._is_open(entry)
        if is_done:
            if entry.is_unconfirmed:
                self._count_lost("UNCLAIMED_S_MAX")
            self._forget(entry)

    def _is_open(self, entry: Entry) -> bool:
        """True while somebody may want it of whom this node has not heard yet."""
        now_ns, settings = self._state.now_ns, self._state.settings
        is_alone = settings.tier == "global" or (settings.home_hub is None and not settings.seeds)
        if now_ns < entry.open_ns or (self._state.phase in ("starting", "joining") and not is_alone):
            return True
        return any(
            now_ns - stack.entered_ns < YOUNG_NS or now_ns - stack.changed_ns < UNSETTLED_NS
            for stack in self._other_stacks(entry.kept.came)
        )

    def _count_lost(self, limit: str) -> None:
        self._state.count("mpreg_messages_expired_total")
        self._state.exceeded(limit)

    def _forget(self, entry: Entry) -> None:
        self.kept.remove(entry.kept.key)
        self.due.cancel(entry.kept.key)

    def on_deadline(self) -> None:
        """Send again what was not taken on; forget what is too old."""
        for key in self.due.pop_due(self._state.now_ns):
            entry = self.kept.get(key)
            assert entry is not None
            if self._is_expired(entry):
                self._count_lost("CUSTODY_S_MAX")
                self._forget(entry)
            else:
                self._go(entry)

    def _is_expired(self, entry: Entry) -> bool:
        """By the monotonic clock. Only its date says how old a restored one is, and that takes a confirmed time."""
        state = self._state
        if state.now_ns - entry.since_ns >= CUSTODY_S_MAX * NS_PER_S:
            return True
        return entry.is_restored and entry.kept.expires_ms <= state.wall_ms and state.is_time_confirmed()

    def restore(self) -> None:
        """Take in what an earlier life had, for whoever wants it, wherever that is now. Raises `StorageError`."""
        self.journaled.restore(self.kept.restore)
        now_ns = self._state.now_ns
        for entry in self.kept:
            entry.kept, entry.open_ns = structs.replace(entry.kept, came=""), now_ns + YOUNG_NS
            entry.since_ns, entry.is_restored = now_ns, True
            self.due.set(entry.kept.key, now_ns)
            if not entry.kept.group:
                self._remember(entry.kept.record, YOUNG_NS)
