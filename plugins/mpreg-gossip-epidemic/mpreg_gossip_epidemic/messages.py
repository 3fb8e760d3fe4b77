"""Wire messages of epidemic gossip. They are positional; fields may only be appended, with defaults.

The exchanges are stateless: each response depends only on what the responder holds now.

    News                                                     a push of new items
    Digest -> Branches -> Leaves -> News or Stamps -> News or Want -> News       the kept items, by their Merkle tree
    Digest -> Ids -> News or Pull -> News                                        the recent messages, by their ids

Large items and long repairs are offered instead: Offer -> Fetch -> News, Fetched (`mpreg_core.toolbox.ItemOffers`).
A member that the sender does not know yet gets only one chunk of a long repair.
"""

from typing import Annotated, get_args

from msgspec import Meta, Struct

from mpreg_core import DIGEST_FANOUT, FRAME_BYTES_MAX, Item
from mpreg_core.toolbox import Fetch, Fetched, Offer

PROTOCOL, WIRE = "epidemic", 2

LEAVES = DIGEST_FANOUT * DIGEST_FANOUT
SLICES_MAX = 16
"""Slices of recent messages in one `Digest`."""

PARTS_MAX = 4096
"""Items, keys or ids in one message."""

Uint63 = Annotated[int, Meta(ge=0, le=2**63 - 1)]
MessageIds = Annotated[tuple[Uint63, ...], Meta(max_length=PARTS_MAX)]
Digests = Annotated[tuple[Uint63, ...], Meta(max_length=DIGEST_FANOUT)]

CARRIED_HOPS_MAX = 1 << 31
"""The hop count saturates here."""


class Carried(Struct, frozen=True, array_like=True):
    """An item and its hop count from the origin. After a repair the count is unknown, and is 1."""

    item: Item
    hops: Annotated[int, Meta(ge=1, le=CARRIED_HOPS_MAX)]


class Slice(Struct, frozen=True, array_like=True):
    """The XOR of the ids of the recent messages that were born in one second (of their origins' wall clocks)."""

    second: int
    digest: Uint63


class News(Struct, frozen=True, array_like=True, tag=1):
    """Items that are pushed, or sent as a `repair`. With `more`, the receiver should compare again."""

    items: Annotated[tuple[Carried, ...], Meta(max_length=PARTS_MAX)]
    repair: bool = False
    more: bool = False


class Packed(Struct, frozen=True, array_like=True, tag=2):
    """A compressed `News` (zlib)."""

    data: Annotated[bytes, Meta(max_length=FRAME_BYTES_MAX)]


class Digest(Struct, frozen=True, array_like=True, tag=3):
    """Starts anti-entropy: the Merkle root of the sender's kept items, and the slices of its recent messages."""

    root: Uint63
    slices: Annotated[tuple[Slice, ...], Meta(max_length=SLICES_MAX)] = ()


class Branches(Struct, frozen=True, array_like=True, tag=4):
    """The first level of the sender's tree: `DIGEST_FANOUT` digests."""

    digests: Digests


class Branch(Struct, frozen=True, array_like=True):
    """The `DIGEST_FANOUT` digests below one branch; none of them when it is empty."""

    branch: Annotated[int, Meta(ge=0, lt=DIGEST_FANOUT)]
    digests: Digests


class Leaves(Struct, frozen=True, array_like=True, tag=5):
    """The second level of the sender's tree, where it differs."""

    branches: Annotated[tuple[Branch, ...], Meta(max_length=DIGEST_FANOUT)]


class Stamps(Struct, frozen=True, array_like=True, tag=6):
    """All (key, stamp) that the sender holds in the leaves it names (branch * DIGEST_FANOUT + leaf)."""

    leaves: Annotated[tuple[Annotated[int, Meta(ge=0, lt=LEAVES)], ...], Meta(max_length=LEAVES)]
    entries: tuple[tuple[str, Uint63], ...]


class Want(Struct, frozen=True, array_like=True, tag=7):
    """Requests the kept items with these keys."""

    keys: Annotated[tuple[str, ...], Meta(max_length=PARTS_MAX)]


class Ids(Struct, frozen=True, array_like=True, tag=8):
    """The ids of the recent messages that the sender holds in the slices it names."""

    seconds: Annotated[tuple[int, ...], Meta(max_length=2 * SLICES_MAX)]
    ids: MessageIds


class Pull(Struct, frozen=True, array_like=True, tag=9):
    """Requests the messages with these ids."""

    ids: MessageIds


EpidemicMessage = News | Packed | Digest | Branches | Leaves | Stamps | Want | Ids | Pull | Offer | Fetch | Fetched
MESSAGES: tuple[type[EpidemicMessage], ...] = get_args(EpidemicMessage)
