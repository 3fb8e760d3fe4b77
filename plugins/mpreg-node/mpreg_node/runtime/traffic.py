"""How many frames and bytes came and went. Counted here: it is done for every frame."""

from collections.abc import Iterator

from mpreg_core.ids import PLANES
from mpreg_node.kernel.context import CounterKey


class Flow:
    """Frames and bytes of one plane, one way."""

    __slots__ = ("bytes", "frames")

    def __init__(self) -> None:
        self.frames = self.bytes = 0


class Traffic:
    """Both ways by plane."""

    def __init__(self) -> None:
        self.received = {plane: Flow() for plane in PLANES}
        self.sent = {plane: Flow() for plane in PLANES}

    def counters(self) -> Iterator[tuple[CounterKey, int]]:
        """As metrics have them."""
        for way, planes in (("in", self.received), ("out", self.sent)):
            for plane, flow in planes.items():
                labels = (("plane", plane),)
                yield (f"mpreg_frames_{way}_total", labels), flow.frames
                yield (f"mpreg_bytes_{way}_total", labels), flow.bytes
