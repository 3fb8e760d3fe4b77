"""Bulk transfer of gossip items: the messages, and the side that has the items. `item_fetcher.py` is the other side.

A sender cannot know what other members or the consensus engine are already sending over the same thin link. So it
only offers much data, and the receiver fetches each version once, at the pace at which responses arrive:

    Offer(versions, sizes)  ->
                            <-  Fetch(number, keys)
    the strategy's own messages with the items, then Fetched(number)  ->

Requests and responses use the stream, so a response shows that each earlier request without one was lost.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.contracts.effects import Send
from mpreg_core.contracts.gossip import Item, Replica
from mpreg_core.contracts.members import Member
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import NodeId
from mpreg_core.limits import FRAME_BYTES_MAX, KEY_BYTES_MAX
from mpreg_core.units import NS_PER_S

OFFER_ABOVE = 8 * 1024
"""A new item with a larger payload is offered instead of pushed, so that each member gets it once."""

DIRECT_BYTES_MAX = 4096
"""A repair up to this size is sent without an offer, which saves a round trip."""

CHUNK_BYTES_MAX = 32 * 1024
"""A response ends with the item that reaches this size, so that each step is short."""

ENTRIES_MAX = 256
"""Versions in one message."""

OFFERED_MAX = 8192
"""Versions of one repair. The next comparison finds the rest."""

OFFERING_NS = 5 * NS_PER_S
"""Time for which a long offer without a response counts as being on its way."""

_ITEM_OVERHEAD = 40

Key = Annotated[str, Meta(max_length=KEY_BYTES_MAX)]


class Offered(Struct, frozen=True, array_like=True, gc=False):
    """An item without its payload. `size` is that of the whole item."""

    key: Key
    stamp: Natural
    size: Annotated[int, Meta(ge=0, le=FRAME_BYTES_MAX)]
    kept: bool


class Offer(Struct, frozen=True, array_like=True, tag=32):
    """Versions that the receiver may fetch: new ones that are pushed, or those that a comparison found (`repair`)."""

    versions: Annotated[tuple[Offered, ...], Meta(max_length=ENTRIES_MAX)]
    repair: bool = False

    @classmethod
    def of(cls, items: Sequence[Item], *, repair: bool = False) -> list[Offer]:
        """Return the messages that offer these items."""
        versions = tuple(Offered(it.key, it.stamp, _size(it), it.kept) for it in items)
        return [cls(versions[at : at + ENTRIES_MAX], repair) for at in range(0, len(versions), ENTRIES_MAX)]


class Fetch(Struct, frozen=True, array_like=True, tag=33):
    """Requests items; without any, it is a probe.

    A message is named by its key and stamp. For a kept item, the stamp is that of the version that is *not* needed.
    """

    number: Natural
    wanted: Annotated[tuple[tuple[Key, Natural], ...], Meta(max_length=ENTRIES_MAX)] = ()


class Fetched(Struct, frozen=True, array_like=True, tag=34):
    """Ends the response to a `Fetch`. Those after the first `served` entries must be requested again."""

    number: Natural
    served: Natural


class ItemOffers:
    """Offers items and looks up those that are fetched. `peers` understand offers: they speak `wire` of `protocol`."""

    def __init__(self, replica: Replica, protocol: str, wire: int) -> None:
        self._replica = replica
        self._protocol, self._wire = protocol, wire
        self.peers: set[NodeId] = set()
        self._offering: dict[NodeId, int] = {}  # until when, ns

    def on_members(self, members: Iterable[Member]) -> None:
        """Take new or changed members."""
        for member in members:
            self._offering.pop(member.id, None)
            speaks = any(it.strategy == self._protocol and it.wire_max >= self._wire for it in member.speaks)
            (self.peers.add if speaks and member.status != "left" else self.peers.discard)(member.id)

    def are_offered(self, to: NodeId, items: Iterable[Item]) -> bool:
        """True if a repair with these items is offered, and false if it is sent."""
        return to in self.peers and sum(map(_size, items)) > DIRECT_BYTES_MAX

    def offer(self, now_ns: int, to: NodeId, items: Iterable[Item]) -> list[Send]:
        """Offer a repair, urgent and small items first."""
        if now_ns < self._offering.get(to, 0):
            return []
        offers = Offer.of(sorted(items, key=lambda it: (it.priority, len(it.payload))), repair=True)
        if len(offers[0].versions) == ENTRIES_MAX:
            self._offering[to] = now_ns + OFFERING_NS
        return [Send((to,), offer, "stream") for offer in offers]

    def on_fetch(
        self, sender: NodeId, fetch: Fetch, find_message: Callable[[str, int], Item | None]
    ) -> tuple[list[Item], Send]:
        """Return the items to send by stream, and the message that must follow them."""
        self._offering.pop(sender, None)
        items: list[Item] = []
        served = size = 0
        while served < len(fetch.wanted) and size < CHUNK_BYTES_MAX:
            key, stamp = fetch.wanted[served]
            served += 1
            item = self._replica.get(key) or find_message(key, stamp)
            if item is not None and not (item.kept and item.stamp == stamp):
                items.append(item)
                size += _size(item)
        return items, Send((sender,), Fetched(fetch.number, served), "stream")


def _size(item: Item) -> int:
    return min(_ITEM_OVERHEAD + len(item.key) + len(item.origin) + len(item.payload), FRAME_BYTES_MAX)
