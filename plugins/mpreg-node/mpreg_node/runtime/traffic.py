"""Frame and byte counters. They are plain attributes, because every frame updates them."""

from collections.abc import Iterator

from mpreg_core.ids import PLANES
from mpreg_node.kernel.context import CounterKey


class Flow:
    """Frames and bytes of one plane in one direction."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames = self.bytes = 0


class Traffic:
    """The received and sent flows of each plane."""

    def __init__(self) -> None:
        self.received = {plane: Flow() for plane in PLANES}
        self.sent = {plane: Flow() for plane in PLANES}

    def counters(self) -> Iterator[tuple[CounterKey, int]]:
        """Yield the counters as metrics."""
        for direction, planes in (("in", self.received), ("out", self.sent)):
            for plane, flow in planes.items():
                labels = (("plane", plane),)
                yield (f"mpreg_frames_{direction}_total", labels), flow.frames
                yield (f"mpreg_bytes_{direction}_total", labels), flow.bytes
