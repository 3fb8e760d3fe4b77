"""The options of `plumtree`. Times are seconds, sizes bytes."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_gossip_plumtree.recent import ITEMS_MAX


class PlumtreeOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Peer links, tree repair and anti-entropy.

    - `links`: how many peers a node links to. More links repair the tree faster, and cost more announcements. A node
      accepts up to twice as many.
    - `graft_timeout`: how long to wait for an announced item before fetching it. Set it above the slowest round trip of
      the pool.
    - `interval`: the anti-entropy interval while there are updates. Anti-entropy repairs lost updates. An idle pool
      runs it up to eight times less often.
    - `max_message_size`: the size limit of a batch of items. A larger item is sent alone.
    - `max_gossip_messages`: messages that are buffered for 20 s, for members that missed them. They take 8 MiB at most.
    """

    links: Annotated[int, Meta(ge=2, le=16)] = 4
    graft_timeout: Annotated[float, Meta(ge=0.01, le=30)] = 0.5
    interval: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    max_message_size: Annotated[int, Meta(ge=2048, le=512 * 1024)] = 64 * 1024
    max_gossip_messages: Annotated[int, Meta(ge=1, le=1_000_000)] = ITEMS_MAX
