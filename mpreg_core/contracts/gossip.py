"""Gossip strategies: they bring every item that is published in a pool to every member.

The strategy decides whom to tell and when, and it repairs what was missed. It does not know what an item means. If
there are two versions of a key, the core decides which one wins.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from mpreg_core.contracts.effects import Effects
from mpreg_core.contracts.machine import Machine
from mpreg_core.contracts.members import Member
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import NodeId

URGENT = 0  # the priority of items about members: they go first
NORMAL = 1  # the priority of state
BULK = 2  # the priority of bulk traffic

DIGEST_FANOUT = 64


class Item(Struct, frozen=True, array_like=True):
    """One version of one key. `stamp` (63 bits) names the version: the same key and stamp always mean the same payload.

    If `kept`, the replica holds the item until a newer version replaces it. Other items are messages: they are
    delivered once. `born_ms` is the wall clock where the item was made, to measure how fast it spreads.
    """

    key: str
    stamp: Natural
    payload: bytes
    origin: NodeId
    born_ms: Natural
    priority: int = NORMAL
    kept: bool = True


class Replica(Protocol):
    """The items that this node holds for the pool. A gossip strategy can only read them.

    Two replicas can be compared without sending all keys. The kept items are in a tree with two levels of
    `DIGEST_FANOUT` branches. The digest of a branch is the XOR of the stamps of the items in it. If the roots of two
    replicas are equal, they hold the same.
    """

    def is_news(self, item: Item) -> bool:
        """True if the item was never delivered, or if it would change the replica: newer, unknown or mergeable.

        This needs the whole item, because the stamp is a hash of the key and the payload. You cannot ask about a key
        and a stamp alone. To find kept items that are missing here, compare the digests below with those of another
        member. To find missing messages, remember the key and the stamp of each message that you published or
        delivered, and compare the latest of them with another member's. The replica does not hold messages: remember
        the latest ones yourself, so that you can send them again.
        """

    def root(self) -> int:
        """The digest of all kept items, or 0 if there are none."""

    def branches(self) -> Sequence[int]:
        """The `DIGEST_FANOUT` digests of the first level."""

    def leaves(self, branch: int) -> Sequence[int]:
        """The `DIGEST_FANOUT` digests in a branch, 0 <= branch < DIGEST_FANOUT."""

    def stamps(self, branch: int, leaf: int) -> Mapping[str, int]:
        """key -> stamp of each kept item in a leaf."""

    def get(self, key: str) -> Item | None:
        """The kept item of a key."""


class GossipStrategy[MessageT: Struct](Machine[MessageT], Protocol):
    """Emits `Delivered` once for each item that arrives and is new here. The order does not matter.

    A strategy may have `repair_bytes() -> int`: the size of the missing items that it is fetching. A watch or a backup
    that needs most of them then waits, and does not read them from other members as well. For `mpreg status`, it may
    have `catch_up() -> CatchUp | None`.
    """

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """These members are new or changed. The first call has all of them. It comes before items that concern them.

        Forget members that have `left`, but periodically gossip to one that has `failed`. After a partition, each side
        considers the other failed. If the failure detector does not probe failed members, gossip alone can join the
        halves.
        """

    def on_publish(self, now_ns: int, item: Item) -> Effects:
        """Spread this item. This node made it, perhaps by a merge. If it is `kept`, the replica has it already."""

    def on_round_trip(self, now_ns: int, peer: NodeId, rtt_ns: int) -> Effects:
        """The failure detector measured a round trip. You can use it to prefer near members."""
