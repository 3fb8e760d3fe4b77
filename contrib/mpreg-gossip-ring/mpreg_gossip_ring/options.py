"""The options of `ring`."""

from typing import Annotated

from msgspec import Meta, Struct


class RingOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Ring fanout and anti-entropy. Times are seconds.

    - `successors`: how many following members a node forwards an item to. An item costs this many copies per member,
      and reaches the last of n members after about n / `successors` steps. That many consecutive dead members cut the
      ring, until the failure detector removes them or anti-entropy bypasses them.
    - `interval`: the interval of anti-entropy with a random member.
    """

    successors: Annotated[int, Meta(ge=1, le=16)] = 3
    interval: Annotated[float, Meta(ge=0.1, le=60)] = 1.0
