"""The push phase: new items are sent to the selected targets, in batches if they arrive close together."""

from collections.abc import Sequence
from random import Random

from mpreg_core import NS_PER_MS, NodeId, Send
from mpreg_core.toolbox import OFFER_ABOVE, Offer
from mpreg_gossip_epidemic.codec import pack
from mpreg_gossip_epidemic.messages import Carried
from mpreg_gossip_epidemic.options import EpidemicOptions
from mpreg_gossip_epidemic.peers import Peers
from mpreg_gossip_epidemic.push_queue import PushQueue, QueuedItem
from mpreg_gossip_epidemic.selection import Selection, crossing_targets, push_targets

BATCH_DELAY_NS = 5 * NS_PER_MS
"""Minimum time between two pushes, unless `batch_size` items are queued."""


class Pusher:
    """Queues and sends pushes. `due_ns` is the next flush; None if the queue is empty."""

    def __init__(self, now_ns: int, options: EpidemicOptions, selection: Selection, peers: Peers, rng: Random) -> None:
        self._options = options
        self._selection = selection
        self._peers = peers
        self._rng = rng
        self._pushed_ns = now_ns - BATCH_DELAY_NS
        self.outgoing = PushQueue()
        self.due_ns: int | None = None
        self.copies = 0
        """Items sent so far, times their targets."""

    def add(self, id_: int, carried: Carried, source: NodeId | None, crosses: bool) -> None:
        """Queue an item for all targets except `source`. With `crosses`, it goes to other regions too."""
        self.outgoing.add(id_, QueuedItem(carried, source, crosses))

    def push(self, now_ns: int) -> list[Send]:
        """Flush now, or when the time since the last push is up."""
        if not (waiting := len(self.outgoing)):
            return []
        due_ns = self._pushed_ns + BATCH_DELAY_NS
        if due_ns <= now_ns or waiting >= self._options.batch_size:
            return self.flush(now_ns)
        self.due_ns = due_ns
        return []

    def flush(self, now_ns: int) -> list[Send]:
        """Send what waits, up to `max_message_size`; the rest follows after `BATCH_DELAY_NS`."""
        waiting = self.outgoing.take(self._options.max_message_size)
        self._pushed_ns = now_ns
        self.due_ns = now_ns + BATCH_DELAY_NS if self.outgoing else None
        if not waiting:
            return []
        avoid: tuple[NodeId, ...] = ()
        source = waiting[0].source
        if source is not None and all(each.source == source for each in waiting):
            avoid = (source,)
        fanout = self._options.fanout
        targets = push_targets(self._selection, self._peers, self._rng, fanout, avoid)
        sends = self._send(targets, [each.carried for each in waiting])
        crossing = [each.carried for each in waiting if each.crosses]
        if crossing:
            beyond = crossing_targets(self._peers, self._rng, fanout)
            sends += self._send(tuple(peer for peer in beyond if peer not in (*targets, *avoid)), crossing)
        return sends

    def _send(self, targets: tuple[NodeId, ...], items: Sequence[Carried]) -> list[Send]:
        if not targets:
            return []
        self.copies += len(items) * len(targets)
        small = [carried for carried in items if len(carried.item.payload) <= OFFER_ABOVE]
        sends: list[Send] = []
        if len(small) < len(items):
            large = [carried.item for carried in items if len(carried.item.payload) > OFFER_ABOVE]
            sends += (Send(targets, offer) for item in large for offer in Offer.of((item,)))
        messages = pack(small, self._options.max_message_size, self._options.compression_enabled)
        sends += (Send(targets, message, lane) for message, lane in messages)
        return sends
