"""Wire messages of `plumtree`. They are positional; fields may only be appended, with defaults.

Neighbor -> NeighborResponse | Disconnect       the overlay (HyParView)
Gossip, IHave -> Graft -> Gossip, Prune         the broadcast tree (Plumtree)
Digest -> DigestMismatch -> Stamps -> Gossip    anti-entropy with any member
Offer -> Fetch -> Gossip, Fetched               large items and long repairs
"""

from typing import Annotated, get_args

from msgspec import Meta, Struct

from mpreg_core import DIGEST_FANOUT, Item
from mpreg_core.toolbox import Fetch, Fetched, Offer

PROTOCOL, WIRE = "plumtree", 2

PARTS_MAX = 1024
"""Items, ids or keys in one message."""

Uint63 = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Ids = Annotated[tuple[Uint63, ...], Meta(max_length=PARTS_MAX)]
Branches = Annotated[tuple[Uint63, ...], Meta(max_length=DIGEST_FANOUT)]
BranchNumbers = Annotated[tuple[Annotated[int, Meta(ge=0, lt=DIGEST_FANOUT)], ...], Meta(max_length=DIGEST_FANOUT)]


class Neighbor(Struct, frozen=True, array_like=True, tag=1):
    """Requests a link. If `urgent` (HyParView's high priority), the sender has none and must not be refused."""

    urgent: bool


class NeighborResponse(Struct, frozen=True, array_like=True, tag=2):
    """Accepts or refuses a `Neighbor` request."""

    yes: bool


class Disconnect(Struct, frozen=True, array_like=True, tag=3):
    """Removes the link."""


CARRIED_HOPS_MAX = 1 << 31
"""The hop count saturates here."""


class Carried(Struct, frozen=True, array_like=True):
    """An item and its hop count from the origin. After a repair the count is unknown, and is 1."""

    item: Item
    hops: Annotated[int, Meta(ge=1, le=CARRIED_HOPS_MAX)]


class Gossip(Struct, frozen=True, array_like=True, tag=4):
    """Eager push of items along the tree; or, with `repair`, items that were requested or found missing."""

    items: Annotated[tuple[Carried, ...], Meta(max_length=PARTS_MAX)]
    repair: bool = False


class IHave(Struct, frozen=True, array_like=True, tag=5):
    """Lazy push: announces items, in case the tree does not deliver them."""

    ids: Ids


class Graft(Struct, frozen=True, array_like=True, tag=6):
    """Requests these items, and makes the link eager if the two are neighbours."""

    ids: Ids


class Prune(Struct, frozen=True, array_like=True, tag=7):
    """Makes the link lazy, because it delivered only duplicates."""


class Digest(Struct, frozen=True, array_like=True, tag=8):
    """The Merkle root of the sender's kept items, and the XOR of the ids of its messages born in a window."""

    root: Uint63
    since_ms: int
    until_ms: int
    messages: Uint63


class DigestMismatch(Struct, frozen=True, array_like=True, tag=9):
    """The sender's branch digests (none if the roots agree), and its message ids in the `Digest`'s window."""

    branches: Branches
    ids: Ids


class Stamps(Struct, frozen=True, array_like=True, tag=10):
    """The versions held below some branches, counted from `first_leaf` on in each: one message may not hold all.

    If `answer`, the receiver does not answer with stamps again. An answer without branches has only the keys
    that differ, and requests them.
    """

    branches: BranchNumbers
    stamps: Annotated[dict[str, Uint63], Meta(max_length=4 * PARTS_MAX)]
    answer: bool = False
    first_leaf: Annotated[int, Meta(ge=0, lt=DIGEST_FANOUT)] = 0


PlumtreeMessage = (
    Neighbor | NeighborResponse | Disconnect | Gossip | IHave | Graft | Prune | Digest | DigestMismatch | Stamps
) | (Offer | Fetch | Fetched)
MESSAGES: tuple[type[PlumtreeMessage], ...] = get_args(PlumtreeMessage)
