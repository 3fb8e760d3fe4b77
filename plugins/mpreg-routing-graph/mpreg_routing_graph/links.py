"""This node's own links: their filtered costs, and which of them it advertises.

Queueing only adds to a round trip, so the lowest recent sample is the best estimate (as in NTP's clock filter, RFC
5905, section 10). A cost follows a much lower sample at once, and a slightly lower one after a while. It rises only if
two consecutive samples exceed what the link's jitter explains, or all recent ones do. So costs settle at the links'
minima, despite jitter and spikes.
"""

from collections import deque
from collections.abc import Container
from math import ceil
from statistics import median_high

from mpreg_core import DATAGRAM_BYTES_MAX, NS_PER_S, NodeId, View
from mpreg_core.toolbox import round_trip_ns
from mpreg_routing_graph.messages import COST_US_MAX

HOP_COST_US = 500
"""The cost of forwarding, added to the round trip. It also damps relative differences between short links."""

NOISE_US = 1_000  # smaller changes of a link's cost are ignored, whatever the hysteresis
SETTLED_SHARE = 0.25  # the part of the hysteresis, and of the margin, that counts after `settle_time`
SAMPLES = 8  # kept per link; its jitter is their median minus their minimum
JITTER_FACTOR = 4  # a rise must exceed this multiple of the jitter (K in RFC 6298)
RESAMPLE_NS = 60 * NS_PER_S  # an unchanged sample counts as a new one after this time
LINKS_BYTES_MAX = DATAGRAM_BYTES_MAX - 64 - 96  # less the envelope, and the message's other fields
LINK_BYTES = 8  # beside the neighbour's id: two headers and the cost


def cost_us(view: View, peer: NodeId) -> int:
    """Return the cost of the direct link to a member, measured or estimated."""
    return min(round_trip_ns(view, peer) // 1_000 + HOP_COST_US, COST_US_MAX)


class LinkFilter:
    """The cost of one link, µs, from its samples."""

    def __init__(self, now_ns: int, sample: int, hysteresis: float, settle_ns: int = 0) -> None:
        self._hysteresis = hysteresis
        self._settle_ns = settle_ns
        self._samples = deque([sample], maxlen=SAMPLES)
        self._sampled_ns = self._changed_ns = now_ns
        self._since_change = 1  # samples since the cost last changed
        self.cost = sample

    def add(self, now_ns: int, sample: int) -> None:
        """Take the latest sample. A view repeats it until there is a new one."""
        before = self.cost
        if sample != self._samples[-1] or now_ns - self._sampled_ns >= RESAMPLE_NS:
            self._filter(now_ns, sample)
        if 0 < self._settle_ns <= now_ns - self._changed_ns and self.cost == before:
            floor = min(list(self._samples)[-self._since_change :])
            if floor < self.cost - max(SETTLED_SHARE * self._hysteresis * self.cost, NOISE_US):
                self.cost = floor
        if self.cost != before:
            self._changed_ns, self._since_change = now_ns, 1

    def _filter(self, now_ns: int, sample: int) -> None:
        samples = self._samples
        self._sampled_ns = now_ns
        self._since_change += 1
        samples.append(sample)
        *earlier, previous, _ = samples
        band = max(self._hysteresis * self.cost, NOISE_US)
        jitter = median_high(earlier) - min(self.cost, *earlier) if earlier else 0
        confirmed = min(previous, sample) if earlier else sample  # a first sample alone is no better than the second
        if sample < self.cost - band:
            self.cost = sample
        elif confirmed > self.cost + max(band, JITTER_FACTOR * jitter):
            self.cost = confirmed
        elif min(samples) > self.cost + max(band, 2 * (max(samples) - min(samples))):
            self.cost = min(samples)


class OwnLinks:
    """neighbour -> cost, µs, of the alive members that were measured. A cost stays until it clearly moved."""

    def __init__(self, hysteresis: float, links_max: int, settle_ns: int = 0) -> None:
        self._hysteresis = hysteresis
        self._settle_ns = settle_ns
        self._links_max = links_max
        self._filters: dict[NodeId, LinkFilter] = {}
        self.costs: dict[NodeId, int] = {}

    def measure(self, now_ns: int, view: View, ejected: Container[NodeId]) -> bool:
        """Sample the view's round-trip times. True if a link was added, removed or changed its cost."""
        filters: dict[NodeId, LinkFilter] = {}
        for peer in view.rtts_ns:
            member = view.members.get(peer)
            if member is None or member.status != "alive" or peer == view.me or peer in ejected:
                continue
            sample = cost_us(view, peer)
            filters[peer] = self._filters.get(peer) or LinkFilter(now_ns, sample, self._hysteresis, self._settle_ns)
            filters[peer].add(now_ns, sample)
        costs = {peer: link.cost for peer, link in filters.items()}
        changed = costs != self.costs
        self._filters, self.costs = filters, costs
        return changed

    def to_advertise(self, view: View) -> tuple[tuple[NodeId, int], ...]:
        """Return the links to advertise: those to the pool's hubs, the nearest, and an even sample of the rest.

        Without the sample, no member could learn who has a good link to a distant one.
        """
        ranked = sorted(self.costs, key=lambda peer: (view.members[peer].tier != view.tier, self.costs[peer], peer))
        leaders = sum(view.members[peer].tier == view.tier for peer in ranked)
        near = max(leaders, (leaders + self._links_max) // 2)
        step = max(1, ceil((len(ranked) - near) / max(1, self._links_max - near)))
        advertised: list[tuple[NodeId, int]] = []
        size = 0
        for peer in (ranked[:near] + ranked[near::step])[: self._links_max]:
            size += len(peer) + LINK_BYTES
            if size > LINKS_BYTES_MAX:
                break
            advertised.append((peer, self.costs[peer]))
        return tuple(advertised)
