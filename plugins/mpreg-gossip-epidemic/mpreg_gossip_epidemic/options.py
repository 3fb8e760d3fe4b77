"""The options of the epidemic strategies. Times are seconds, sizes bytes."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_gossip_epidemic.recent import MESSAGES_MAX


class EpidemicOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Fanout, anti-entropy and batching.

    - `interval`: the anti-entropy interval while there are updates. Anti-entropy repairs lost updates. An idle pool
      runs it up to eight times less often. Updates are pushed without waiting for it.
    - `fanout`: how many members a node pushes an update to. More is faster and costs more traffic. With 1, a dead
      neighbour delays an update until the next anti-entropy round.
    - `max_message_size`: the size limit of a batch of items. A larger item is sent alone.
    - `compression_enabled`: whether messages of several KB are compressed. Without it, the node needs less CPU and more
      bandwidth.
    - `batch_size`: the most items in a batch, which collects them for a few milliseconds. 1 sends each immediately,
      which suits a pool with few items.
    - `max_gossip_messages`: messages that are buffered for some seconds, for members that missed them. They take 8 MiB
      at most.
    """

    interval: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    fanout: Annotated[int, Meta(ge=1, le=32)] = 3
    max_message_size: Annotated[int, Meta(ge=2048, le=512 * 1024)] = 64 * 1024
    compression_enabled: bool = True
    batch_size: Annotated[int, Meta(ge=1, le=1000)] = 10
    max_gossip_messages: Annotated[int, Meta(ge=1, le=1_000_000)] = MESSAGES_MAX
