"""Flow control for anti-entropy: offers, a token bucket, and suppression of duplicate requests.

A member that lacks much gets an offer, and fetches the items at its own pace. A member that the sender does not know
yet gets one chunk, and then compares again (`News.more`).
"""

from collections.abc import Iterable
from itertools import islice

from mpreg_core import NS_PER_S, Item, NodeId, Send
from mpreg_core.toolbox import OFFERED_MAX, Fetch, ItemOffers
from mpreg_gossip_epidemic.codec import carried_bytes, pack
from mpreg_gossip_epidemic.messages import Carried
from mpreg_gossip_epidemic.options import EpidemicOptions
from mpreg_gossip_epidemic.recent import Recent, version_id

CHUNK_BYTES_MAX = 32 * 1024
"""A chunk ends with the item that reaches this size."""

REPAIR_BYTES_PER_S = 4 * 1024 * 1024
"""Rate and burst of the token bucket for all repairs that a node sends."""

PENDING_MAX = 4096

SENT_MAX = 16_384
SENT_NS = NS_PER_S // 2
"""A sent item counts as in flight for one to two times this, or until many more were sent."""


class RepairSender:
    """Sends missing items to members, within the limits."""

    def __init__(self, now_ns: int, options: EpidemicOptions, offers: ItemOffers, recent: Recent) -> None:
        self.offers = offers
        self._recent = recent
        self._options = options
        self._tokens = float(REPAIR_BYTES_PER_S)
        self._refilled_ns = now_ns
        self.items = 0
        self.refusals = 0

    def send(self, now_ns: int, to: NodeId, items: Iterable[Carried]) -> list[Send]:
        """Return an offer of the items, or the messages for their first chunk."""
        if to in self.offers.peers:
            items = list(islice(items, OFFERED_MAX))
            if self.offers.are_offered(to, found := [carried.item for carried in items]):
                return self.offers.offer(now_ns, to, found)
        return self._first_chunk(now_ns, to, items)

    def on_fetch(self, now_ns: int, to: NodeId, fetch: Fetch) -> list[Send]:
        """Return the response to a `Fetch`."""
        allowed = fetch if self._has_tokens(now_ns) else Fetch(fetch.number)
        items, end = self.offers.on_fetch(to, allowed, self._find_message)
        chunk = [(not it.kept and self._recent.find(version_id(it.key, it.stamp))) or Carried(it, 1) for it in items]
        self._tokens -= sum(map(carried_bytes, chunk))
        self.items += len(chunk)
        messages = pack(chunk, self._options.max_message_size, self._options.compression_enabled, repair=True)
        return [*(Send((to,), message, "stream") for message, _ in messages), end]

    def _find_message(self, key: str, stamp: int) -> Item | None:
        carried = self._recent.find(version_id(key, stamp))
        return None if carried is None else carried.item

    def _has_tokens(self, now_ns: int) -> bool:
        self._tokens = min(
            self._tokens + (now_ns - self._refilled_ns) * REPAIR_BYTES_PER_S / NS_PER_S, REPAIR_BYTES_PER_S
        )
        self._refilled_ns = now_ns
        self.refusals += self._tokens <= 0
        return self._tokens > 0

    def _first_chunk(self, now_ns: int, to: NodeId, items: Iterable[Carried]) -> list[Send]:
        """Return the messages for one chunk, urgent items first."""
        if not self._has_tokens(now_ns):
            return []
        chunk: list[Carried] = []
        size = 0
        for carried in items:
            chunk.append(carried)
            size += carried_bytes(carried)
            if size >= CHUNK_BYTES_MAX:
                break
        self._tokens -= size
        self.items += len(chunk)
        chunk.sort(key=lambda carried: carried.item.priority)
        more, options = size >= CHUNK_BYTES_MAX, self._options
        messages = pack(chunk, options.max_message_size, options.compression_enabled, repair=True, more=more)
        return [Send((to,), message, lane) for message, lane in messages]


class RecentlySent:
    """Ids that were sent recently, in two generations, so that expiry needs no scan."""

    def __init__(self) -> None:
        self._new: set[int] = set()
        self._old: set[int] = set()
        self._period = 0

    def add(self, now_ns: int, id_: int) -> bool:
        """Record an id. True if it was not sent recently."""
        period = now_ns // SENT_NS
        if period != self._period or len(self._new) == SENT_MAX:
            self._old, self._new = self._new if period <= self._period + 1 else set(), set()
            self._period = period
        if id_ in self._new or id_ in self._old:
            return False
        self._new.add(id_)
        return True


class PendingRequests:
    """Ids that were requested within `retry_ns`. They are not requested again from any member."""

    def __init__(self, retry_ns: int) -> None:
        self._retry_ns = retry_ns
        self._until_ns: dict[int, int] = {}  # in the order of asking, so of expiry

    def may_request(self, now_ns: int, id_: int) -> bool:
        """True at most once for an id within `retry_ns`. The caller must then request it."""
        while self._until_ns and self._until_ns[oldest := next(iter(self._until_ns))] <= now_ns:
            del self._until_ns[oldest]
        if id_ in self._until_ns or len(self._until_ns) >= PENDING_MAX:
            return False
        self._until_ns[id_] = now_ns + self._retry_ns
        return True

    def clear(self) -> None:
        """Allow all ids to be requested again."""
        self._until_ns.clear()
