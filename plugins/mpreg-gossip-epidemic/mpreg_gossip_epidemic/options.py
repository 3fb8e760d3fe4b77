"""The options of the epidemic strategies. Times are seconds, sizes bytes."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_gossip_epidemic.recent import MESSAGES_MAX


class EpidemicOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How many members to tell, how often to compare, and how much to put into one message.

    - `interval`: how often a node compares what it has with another one, while there is something new. This finds
      what got lost. A pool at rest does it up to eight times less often. News does not wait for it.
    - `fanout`: how many members a node tells of something new. More is faster and costs more traffic. With 1, a
      dead neighbour delays news until the next comparison.
    - `max_message_size`: the size of a message with several items. A larger item goes alone.
    - `compression_enabled`: whether messages of several KB are compressed. Without it, the node needs less
      processor time and more traffic.
    - `batch_size`: items that come within a few milliseconds are sent together, up to so many. 1 sends each at
      once, which is good for a pool with few items.
    - `max_gossip_messages`: messages that are kept for some seconds, for members that missed them. They take 8 MiB
      at most.
    """

    interval: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    fanout: Annotated[int, Meta(ge=1, le=32)] = 3
    max_message_size: Annotated[int, Meta(ge=2048, le=512 * 1024)] = 64 * 1024
    compression_enabled: bool = True
    batch_size: Annotated[int, Meta(ge=1, le=1000)] = 10
    max_gossip_messages: Annotated[int, Meta(ge=1, le=1_000_000)] = MESSAGES_MAX
