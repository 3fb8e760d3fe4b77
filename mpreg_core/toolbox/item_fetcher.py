"""Bulk transfer of gossip items: the side that lacks them. `item_offers.py` has the protocol.

A version is fetched from the first member that offers it, within a `SendWindow` for that member. No timer repeats a
request: after a silence, a probe finds out whether it was lost. A version is skipped if it has come another way while
it waited.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from msgspec import Struct

from mpreg_core.contracts.consensus import CatchUp
from mpreg_core.contracts.effects import Send
from mpreg_core.contracts.gossip import Item
from mpreg_core.contracts.members import Member
from mpreg_core.contracts.strategy import GossipContext
from mpreg_core.ids import NodeId
from mpreg_core.toolbox.item_offers import CHUNK_BYTES_MAX, ENTRIES_MAX, OFFERED_MAX, Fetch, Fetched, Offer, Offered
from mpreg_core.toolbox.send_window import SendWindow, pop_lost
from mpreg_core.toolbox.silence import PROBE_NS, silence_ns_max
from mpreg_core.toolbox.timers import Timers
from mpreg_core.units import NS_PER_MS, NS_PER_S

WANTED_MAX = 2 * OFFERED_MAX
SOURCES_MAX = 256
"""Offers beyond these bounds are left to a later comparison."""

REQUESTS_MAX = 32
"""In flight to one member. Its responses take CPU time there, whatever the link carries."""

LOOK_NS = 100 * NS_PER_MS
"""Interval of the looks at a member that has a backlog."""

DELAY_NS_MAX = 8 * NS_PER_S

USELESS_MAX, IGNORE_TIMES, IGNORE_NS_MAX = 2, 20, 30 * NS_PER_S
"""After so many responses with only stale or refused items, a member's repairs are ignored for a multiple of the
last one's time. A response with only news makes up for as many. Stamps have no order, so both members offer theirs."""

COMPARE_NS_PER_ITEM, COMPARE_NS_MAX = 50 * NS_PER_MS, 30 * NS_PER_S
"""A comparison lists the backlog again. This pause for each version keeps that traffic under 100 kbit/s."""


class _Wanted(Struct, gc=False):
    version: Offered
    repair: bool
    offered_ns: int


@dataclass(slots=True)
class _Source:
    """A member that has offered versions.

    They wait as `messages`, `pushed` or `found`, and are requested in this order. `expected` ones are left to the
    consensus engine for now. `requests` is number -> when it was sent, and for what. `outcomes` are those of the items
    of the response that is arriving.
    """

    messages: deque[_Wanted] = field(default_factory=deque)
    pushed: deque[_Wanted] = field(default_factory=deque)
    found: deque[_Wanted] = field(default_factory=deque)
    expected: deque[_Wanted] = field(default_factory=deque)
    requests: dict[int, tuple[int, list[_Wanted]]] = field(default_factory=dict)
    window: SendWindow[int] = field(default_factory=SendWindow)
    outcomes: set[str] = field(default_factory=set)
    heard_ns: int = 0
    asked_ns: int = 0
    ignored_until_ns: int = 0
    useless: int = 0
    has_repaired: bool = False

    def queue_of(self, wanted: _Wanted) -> deque[_Wanted]:
        return self.messages if not wanted.version.kept else self.found if wanted.repair else self.pushed

    @property
    def is_busy(self) -> bool:
        return bool(self.requests or self.messages or self.pushed or self.found or self.expected)


class ItemFetcher:
    """Fetches offered items. `was_seen` is true for a key and a stamp that the strategy has delivered or published.

    `on_repaired` gets the time and a member whose repair has ended with news. It may have more, so compare again.
    `on_deadline` is due at `due_ns`, unless that is None.
    """

    def __init__(
        self, context: GossipContext, was_seen: Callable[[str, int], bool], on_repaired: Callable[[int, NodeId], None]
    ) -> None:
        self._replica, self._is_expected = context.replica, context.is_expected
        self._was_seen, self._on_repaired = was_seen, on_repaired
        self._wanted: dict[tuple[str, int], _Wanted] = {}
        self._sources: dict[NodeId, _Source] = {}
        self._timers: Timers[NodeId] = Timers()
        self.due_ns: int | None = None
        self._number = self._compared_ns = self._repaired = 0
        self._delay_ns = 0  # of repairs. It grows while they turn out to be on their way already.

    def __len__(self) -> int:
        return len(self._wanted)

    def repair_bytes(self) -> int:
        """Return the size of the versions that comparisons have found missing, and that are still to come."""
        return sum(it.version.size for it in self._wanted.values() if it.repair)

    def catch_up(self) -> CatchUp | None:
        """Return the progress of the repairs since nothing was missing. None if none is left."""
        missing = sum(it.repair for it in self._wanted.values())
        return CatchUp(self._repaired, self._repaired + missing, "keys") if missing else None

    def may_compare(self, now_ns: int) -> bool:
        """True if the strategy may search the differences between two replicas now. It must then do so."""
        if now_ns - self._compared_ns < min(COMPARE_NS_MAX, len(self._wanted) * COMPARE_NS_PER_ITEM):
            return False
        self._compared_ns = now_ns
        return True

    def on_members(self, members: Iterable[Member]) -> None:
        """Give up the members that are gone."""
        for member in members if self._sources else ():
            if member.status in ("failed", "left") and member.id in self._sources:
                self._forget(member.id)

    def on_offer(self, now_ns: int, sender: NodeId, offer: Offer) -> list[Send]:
        """Queue the versions that are missing here and that no other member has offered."""
        if sender not in self._sources and len(self._sources) >= SOURCES_MAX:
            return []
        source = self._sources.setdefault(sender, _Source())
        source.heard_ns = now_ns if offer.repair else source.heard_ns  # a push may come by datagram
        for version in offer.versions:
            wanted, name = _Wanted(version, offer.repair, now_ns), (version.key, version.stamp)
            is_ignored = offer.repair and version.kept and now_ns < source.ignored_until_ns
            if not is_ignored and name not in self._wanted and len(self._wanted) < WANTED_MAX and self._lacks(wanted):
                self._wanted[name] = wanted
                source.queue_of(wanted).append(wanted)
        sends = self._fetch(now_ns, sender, source)
        if len(offer.versions) == ENTRIES_MAX and not source.requests:  # its sender waits for a response
            sends.append(Send((sender,), Fetch(0), "stream"))
        return sends

    def on_item(self, sender: NodeId, item: Item, *, is_news: bool) -> bool:
        """Note an item of a repair or a response. True if it is part of a long repair, and need not be passed on."""
        source, wanted = self._sources.get(sender), self._wanted.get((item.key, item.stamp))
        if source is None or wanted is None or not (wanted.repair and item.kept):
            return False
        source.outcomes.add("news" if is_news else "useless" if self._lacks(wanted) else "duplicate")
        return bool(source.found) or len(source.window) > 1 or source.has_repaired

    def on_fetched(self, now_ns: int, sender: NodeId, fetched: Fetched) -> list[Send]:
        """End a request, repeat the earlier ones, which are lost, and fill the window."""
        source = self._sources.get(sender)
        if source is None or fetched.number not in source.requests:
            return []
        lost = [it for _, items in pop_lost(source.requests, fetched.number) for it in items]
        sent_ns, asked = source.requests.pop(fetched.number)
        if lost:
            source.window.on_lost()
        elif fetched.number in source.window:
            source.window.on_arrived(now_ns, fetched.number)
        self._release(asked[: fetched.served])
        for wanted in reversed(lost + asked[fetched.served :]):
            source.queue_of(wanted).appendleft(wanted)
        source.heard_ns = now_ns
        self._judge_response(now_ns, source, now_ns - sent_ns)
        is_refused = bool(asked) and not fetched.served  # the member is at its rate limit: wait for the next look
        return [] if is_refused else self._fetch(now_ns, sender, source)

    def _judge_response(self, now_ns: int, source: _Source, took_ns: int) -> None:
        outcomes, source.outcomes = source.outcomes, set()
        if "news" in outcomes:
            source.useless -= 0 if "useless" in outcomes else USELESS_MAX
            source.has_repaired = True
            self._delay_ns //= 2
        elif "duplicate" in outcomes:
            self._delay_ns = min(DELAY_NS_MAX, self._delay_ns + 2 * took_ns)
        elif outcomes:
            source.useless += 1
            if source.useless >= USELESS_MAX:
                source.ignored_until_ns = now_ns + min(IGNORE_NS_MAX, max(PROBE_NS, IGNORE_TIMES * took_ns))
                self._release(source.found)
                source.found.clear()

    def on_deadline(self, now_ns: int) -> list[Send]:
        """Probe or give up silent members, and request what has waited long enough."""
        sends: list[Send] = []
        while (peer := self._timers.pop(now_ns)) is not None:
            source = self._sources[peer]
            if source.requests:
                size = sum(it.version.size for it in next(iter(source.requests.values()))[1])
                if now_ns - source.heard_ns > silence_ns_max(size):
                    self._forget(peer)
                    continue
                if now_ns - max(source.heard_ns, source.asked_ns) >= PROBE_NS:
                    sends.append(self._request(now_ns, peer, source, []))
            if source.expected and not self._is_expected(source.expected[0].version.key):
                source.found, source.expected = source.expected + source.found, deque()
            sends += self._fetch(now_ns, peer, source)
        return sends

    def _fetch(self, now_ns: int, peer: NodeId, source: _Source) -> list[Send]:
        sends = []
        while chunk := self._next_chunk(now_ns, source):
            sends.append(self._request(now_ns, peer, source, chunk))
        if not source.is_busy and source.has_repaired:
            source.has_repaired = False
            self._on_repaired(now_ns, peer)
        if not source.is_busy and now_ns >= source.ignored_until_ns:
            self._forget(peer)
        elif peer not in self._timers:
            self._timers.set(peer, now_ns + LOOK_NS)
            self.due_ns = self._timers.next()
        return sends

    def _next_chunk(self, now_ns: int, source: _Source) -> list[_Wanted]:
        """Messages do not wait for the window, because their sender holds them only for seconds."""
        has_room = source.window.has_room and len(source.window) < REQUESTS_MAX
        chunk: list[_Wanted] = []
        room = min(source.window.chunk_bytes, CHUNK_BYTES_MAX)
        for queue in (source.messages, source.pushed, source.found) if has_room else (source.messages,):
            while queue and room > 0 and len(chunk) < ENTRIES_MAX:
                if queue is source.found and now_ns < queue[0].offered_ns + self._delay_ns:
                    break
                if not self._lacks(wanted := queue.popleft()):
                    self._release((wanted,))
                elif queue is source.found and self._is_expected(wanted.version.key):
                    source.expected.append(wanted)
                else:
                    chunk.append(wanted)
                    room -= wanted.version.size
        return chunk

    def _request(self, now_ns: int, peer: NodeId, source: _Source, chunk: list[_Wanted]) -> Send:
        self._number += 1
        source.asked_ns, source.heard_ns = now_ns, source.heard_ns if source.requests else now_ns
        source.requests[self._number] = now_ns, chunk
        versions = [it.version for it in chunk]
        if versions:
            source.window.on_sent(now_ns, self._number, sum(it.size for it in versions))
        wanted = tuple((it.key, (self._held(it.key) or 0) if it.kept else it.stamp) for it in versions)
        return Send((peer,), Fetch(self._number, wanted), "stream")

    def _held(self, key: str) -> int | None:
        item = self._replica.get(key)
        return None if item is None else item.stamp

    def _lacks(self, wanted: _Wanted) -> bool:
        """A kept item that was seen may have been lost here since. Only a comparison shows that."""
        version = wanted.version
        if version.kept and self._held(version.key) == version.stamp:
            return False
        return (version.kept and wanted.repair) or not self._was_seen(version.key, version.stamp)

    def _release(self, ended: Iterable[_Wanted]) -> None:
        for wanted in ended:
            del self._wanted[wanted.version.key, wanted.version.stamp]
            self._repaired = self._repaired + wanted.repair if self._wanted else 0

    def _forget(self, peer: NodeId) -> None:
        source = self._sources.pop(peer)
        self._timers.cancel(peer)
        self.due_ns = self._timers.next()
        self._release((*source.messages, *source.pushed, *source.found, *source.expected))
        self._release(wanted for _, asked in source.requests.values() for wanted in asked)
