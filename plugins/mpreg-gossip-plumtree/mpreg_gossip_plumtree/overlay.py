"""The overlay: a few random, symmetric links per member (HyParView's active view: Leitao et al., DSN 2007).

HyParView also keeps and shuffles a passive view. Here every node has the pool's full member table instead: a lost link
is replaced by any live member, and an occasional swap of one link keeps the overlay random.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence
from random import Random

from mpreg_core import NS_PER_S, Effect, Member, NodeId, Send
from mpreg_gossip_plumtree.messages import Disconnect, Neighbor, NeighborResponse

ASK_NS = NS_PER_S
"""An unanswered request for a link is forgotten after this."""

SWAP_NS = 60 * NS_PER_S
"""Mean interval at which a node requests one extra random link, which keeps the overlay random."""


class ActiveView:
    """This node's neighbours (`linked`). `live` are all other live members, sorted."""

    def __init__(self, me: NodeId, wanted: int, now_ns: int, rng: Random) -> None:
        self._me = me
        self._wanted = wanted
        self._links_max = 2 * wanted
        self._rng = rng
        self._requested_ns: dict[NodeId, int] = {}
        self._swap_ns = now_ns + int(SWAP_NS * rng.uniform(0.5, 1.5))
        self.live: list[NodeId] = []
        self.linked: dict[NodeId, None] = {}

    def update(self, members: Sequence[Member]) -> list[NodeId]:
        """Apply changed member records, and return the neighbours that failed or left."""
        lost = []
        for member in members:
            if member.id == self._me:
                continue
            at = bisect_left(self.live, member.id)
            is_known = at < len(self.live) and self.live[at] == member.id
            if member.status in ("alive", "suspect"):
                if not is_known:
                    insort(self.live, member.id)
            elif is_known:
                del self.live[at]
                self._requested_ns.pop(member.id, None)
                if member.id in self.linked:
                    del self.linked[member.id]
                    lost.append(member.id)
        return lost

    def seek(self, now_ns: int) -> list[Effect]:
        """Ask for links while there are too few; at times for one more, to stay random."""
        self._requested_ns = {peer: at for peer, at in self._requested_ns.items() if now_ns - at < ASK_NS}
        missing = self._wanted - len(self.linked) - len(self._requested_ns)
        if self._swap_ns <= now_ns:
            self._swap_ns = now_ns + int(SWAP_NS * self._rng.uniform(0.5, 1.5))
            missing = max(missing, 1)
        requested = [
            peer for peer in self._sample(missing) if peer not in self.linked and peer not in self._requested_ns
        ]
        self._requested_ns |= dict.fromkeys(requested, now_ns)
        return [Send(tuple(requested), Neighbor(not self.linked), "stream")] if requested else []

    def next_deadline(self, now_ns: int) -> int:
        """When to `seek` again."""
        if len(self.linked) < self._wanted and len(self.live) > len(self.linked):
            return min([at + ASK_NS for at in self._requested_ns.values()], default=now_ns + ASK_NS)
        return self._swap_ns

    def on_link(self, sender: NodeId, urgent: bool) -> tuple[list[Effect], NodeId | None]:
        """Accept a `Neighbor` request if there is room or it is urgent. Also return the evicted neighbour."""
        if sender in self.linked:
            return [Send((sender,), NeighborResponse(True), "stream")], None
        if not self._is_live(sender) or (len(self.linked) >= self._links_max and not urgent):
            return [Send((sender,), NeighborResponse(False), "stream")], None
        gone = None
        effects: list[Effect] = [Send((sender,), NeighborResponse(True), "stream")]
        if len(self.linked) >= self._links_max:
            gone = self._rng.choice(list(self.linked))
            effects += self.drop(gone)
        self.linked[sender] = None
        return effects, gone

    def on_linked(self, sender: NodeId, yes: bool) -> tuple[bool, NodeId | None]:
        """Handle a `NeighborResponse`. Return whether a link was added, and a neighbour to evict."""
        if self._requested_ns.pop(sender, None) is None or not yes or not self._is_live(sender):
            return False, None
        self.linked[sender] = None
        over = len(self.linked) > self._links_max
        return True, next(peer for peer in self.linked if peer != sender) if over else None

    def drop(self, peer: NodeId) -> list[Effect]:
        """End a link from this side."""
        if peer not in self.linked:
            return []
        del self.linked[peer]
        self._requested_ns.pop(
            peer, None
        )  # if both asked, the answer is still on its way: it must not bring the link back
        return [Send((peer,), Disconnect(), "stream")]

    def settle(self, peer: NodeId) -> list[Effect]:
        """Send `Disconnect` to a member that wrongly treats this node as its neighbour."""
        return [] if peer in self.linked else [Send((peer,), Disconnect(), "stream")]

    def anyone(self) -> NodeId | None:
        """Return a random live member."""
        return self._rng.choice(self.live) if self.live else None

    def _is_live(self, peer: NodeId) -> bool:
        at = bisect_left(self.live, peer)
        return at < len(self.live) and self.live[at] == peer

    def _sample(self, count: int) -> list[NodeId]:
        return self._rng.sample(self.live, min(max(0, count), len(self.live)))
