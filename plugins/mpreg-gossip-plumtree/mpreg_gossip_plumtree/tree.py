"""The broadcast tree over the links (Plumtree: Leitao, Pereira, Rodrigues, "Epidemic Broadcast Trees", SRDS 2007).

Every link starts with eager push. A link that delivers a duplicate is pruned to lazy push, which sends only ids. If an
announced item does not arrive in time, the announcing link is grafted and becomes eager again. This repairs the tree
after a member fails (section 3.5).
"""

from collections.abc import Iterable

from mpreg_core import Effect, NodeId, Send
from mpreg_gossip_plumtree.messages import PARTS_MAX, Graft, IHave, Prune

MISSING_MAX = 8192
ANNOUNCERS_MAX = 8


class Tree:
    """The `eager` and `lazy` peers, which are disjoint, and the announced items that have not arrived."""

    def __init__(self, graft_timeout_ns: int) -> None:
        self._timeout_ns = graft_timeout_ns
        self.eager: dict[NodeId, None] = {}
        self.lazy: dict[NodeId, None] = {}
        self._missing: dict[int, tuple[int, list[NodeId]]] = {}  # id -> (when to fetch, from whom), soonest first
        self._announce: dict[NodeId, list[int]] = {}
        self.grafts = 0
        self.prunes = 0

    def __len__(self) -> int:
        return len(self._missing)

    def link(self, peer: NodeId) -> None:
        """A new link is eager (section 3.4, NeighborUp)."""
        self.lazy.pop(peer, None)
        self.eager[peer] = None

    def unlink(self, peer: NodeId) -> None:
        """A link is gone, and with it what only it announced (NeighborDown)."""
        self.eager.pop(peer, None)
        self.lazy.pop(peer, None)
        self._announce.pop(peer, None)
        for id_, (_, announcers) in list(self._missing.items()):
            if peer in announcers:
                announcers.remove(peer)
                if not announcers:
                    del self._missing[id_]

    def on_new_item(self, peer: NodeId) -> None:
        """Make a link eager, because it delivered a new item."""
        if peer in self.lazy:
            self.link(peer)

    def on_duplicate(self, peer: NodeId) -> list[Effect]:
        """Prune a link at both ends, because it closes a cycle."""
        if peer not in self.eager:
            return []
        self.on_prune(peer)
        self.prunes += 1
        return [Send((peer,), Prune(), "stream")]

    def on_prune(self, peer: NodeId) -> None:
        """Make a link lazy."""
        if peer in self.eager:
            del self.eager[peer]
            self.lazy[peer] = None

    def arrived(self, id_: int, *, by_tree: bool) -> list[Effect]:
        """Cancel an item's graft timer. If the tree did not deliver it, graft the link that announced it."""
        held = self._missing.pop(id_, None)
        if held is None or by_tree:
            return []
        peer = held[1][0]
        if peer not in self.lazy:
            return []
        self.link(peer)
        self.grafts += 1
        return [Send((peer,), Graft(()), "stream")]

    def announce(self, id_: int, avoid: NodeId | None) -> None:
        """Queue an id for lazy push at the next `flush`."""
        for peer in self.lazy:
            waiting = self._announce.setdefault(peer, [])
            if peer != avoid and len(waiting) < PARTS_MAX:
                waiting.append(id_)

    def flush(self) -> list[Effect]:
        """Return the queued `IHave` messages."""
        sends: list[Effect] = [Send((peer,), IHave(tuple(ids))) for peer, ids in self._announce.items() if ids]
        self._announce.clear()
        return sends

    def on_announced(self, now_ns: int, peer: NodeId, ids: Iterable[int]) -> None:
        """Start the graft timer for announced items that are missing."""
        for id_ in ids:
            held = self._missing.get(id_)
            if held is not None:
                if peer not in held[1] and len(held[1]) < ANNOUNCERS_MAX:
                    held[1].append(peer)
            elif len(self._missing) < MISSING_MAX:
                self._missing[id_] = (now_ns + self._timeout_ns, [peer])

    def due_ns(self) -> int | None:
        """Return the earliest graft timer."""
        return next(iter(self._missing.values()))[0] if self._missing else None

    def fetch(self, now_ns: int) -> list[Effect]:
        """Graft a link for each overdue item, trying its announcers in turn."""
        wanted: dict[NodeId, list[int]] = {}
        for id_, (due_ns, announcers) in list(self._missing.items()):
            if due_ns > now_ns:
                break
            del self._missing[id_]
            peer = announcers.pop(0)
            wanted.setdefault(peer, []).append(id_)
            if announcers:
                self._missing[id_] = (now_ns + self._timeout_ns, announcers)
        effects: list[Effect] = []
        for peer, ids in wanted.items():
            if peer in self.lazy:
                self.link(peer)
            self.grafts += 1
            effects += [Send((peer,), Graft(tuple(part)), "stream") for part in _parts(ids)]
        return effects


def _parts(ids: list[int]) -> Iterable[list[int]]:
    return (ids[start : start + PARTS_MAX] for start in range(0, len(ids), PARTS_MAX))
