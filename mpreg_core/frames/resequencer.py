"""The receiver of a multiplexed connection: it delivers each frame once, and after the frame that it follows."""

from mpreg_core.frames.codec import FrameError
from mpreg_core.frames.scheduler import OVERHEAD_BYTES, WINDOW_BYTES
from mpreg_core.limits import FRAME_BYTES_MAX

HELD_BYTES_MAX = WINDOW_BYTES + 2 * FRAME_BYTES_MAX


class Resequencer:
    """All frames up to the number `floor` are delivered."""

    def __init__(self) -> None:
        self.floor = self._waiting_bytes = 0
        self._is_delivered: dict[int, bool] = {}  # for each frame above the floor that has come
        self._waiting: dict[int, list[tuple[int, bytes]]] = {}  # by the number that they follow
        self._barriers: dict[int, bytes] = {}  # by their own number

    @property
    def held_bytes(self) -> int:
        """The memory for the frames above the floor."""
        return self._waiting_bytes + OVERHEAD_BYTES * len(self._is_delivered)

    def add(self, number: int, follows: int, frame: bytes) -> list[bytes]:
        """Return the frames that are now due, without empty ones. Raises `FrameError` beyond the sender's window.

        A frame that `follows` its own number follows all lower ones.
        """
        known = self._is_delivered
        if number <= self.floor or number in known:
            return []
        if self.held_bytes > HELD_BYTES_MAX:
            raise FrameError("oversized", f"expected at most {HELD_BYTES_MAX} bytes out of order, got more")
        if number > self.floor + 1 and follows > self.floor and not known.get(follows):
            known[number] = False
            if follows == number:
                self._barriers[number] = frame
            else:
                self._waiting.setdefault(follows, []).append((number, frame))
            self._waiting_bytes += len(frame)
            return []
        due = [(number, frame)]
        for each, _ in due:  # it grows
            known[each] = True
            for follower in self._waiting.pop(each, ()):
                self._waiting_bytes -= len(follower[1])
                due.append(follower)
            while known.get(self.floor + 1):
                self.floor += 1
                del known[self.floor]
            if (barrier := self._barriers.pop(self.floor + 1, None)) is not None:
                self._waiting_bytes -= len(barrier)
                due.append((self.floor + 1, barrier))
        return [it for _, it in sorted(due) if it]
