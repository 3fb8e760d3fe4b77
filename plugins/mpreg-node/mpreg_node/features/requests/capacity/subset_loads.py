"""The calls to a part of the instances behind another node: those with some tags, or of one share of a split.

That part may be full while the others are idle, so it has a known capacity of its own.
"""

from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.limiter import Limiter, Queue


class SubsetLoad:
    """Implements `Load`. A call is active until its end."""

    def __init__(self, queue: Queue) -> None:
        self.active, self.streaming, self.room, self.is_gone = 0, 0, UNLIMITED, False
        self.limiter = Limiter(queue, self)
        self.limiter.configure(UNLIMITED, is_adaptive=False)  # congestion is that of the whole node

    def end(self, sent_ns: int, *, is_ok: bool) -> None:
        self.active -= 1
        if self.room != UNLIMITED:
            self.limiter.on_end(sent_ns, 0, self.active + 1, is_sample=False, is_late=False, is_ok=is_ok)
