"""Liveness of the network path of a shortcut: probes while it is silent, and back-off while it is down.

    down --back-off ends--> probing --reply--> up --no reply--> down

The machine counts ticks, not time. So a pause of this process is one tick, and does not look like silence of the peer.
"""

from typing import Literal

from mpreg_core.backoff import Backoff
from mpreg_core.units import NS_PER_MS, NS_PER_S

TICK_NS = 100 * NS_PER_MS

PROBE_TICKS, LOST_TICKS = 2, 6
"""Silence after which a path is probed, and after which it is down. Two round trips are added to the latter."""

TICK_BYTES, BACKLOG_BYTES_MAX = 12_500, 400_000
"""A probe may wait behind payloads of more than `TICK_BYTES`. It gets their time at 1 Mbit/s, up to 3.2 s."""

CONNECT_TICKS = 30
"""Time for the first reply, which waits for the handshakes."""

RETRY_NS = Backoff(2 * NS_PER_S, 60 * NS_PER_S)

IDLE_NS = 10 * NS_PER_S
"""A path that no flow has wanted for this long is closed."""

SLOWER_TIMES, SLOWER_MARGIN_NS = 1.2, 5 * NS_PER_MS


class Keepalive:
    """One path. Its owner calls `tick` each `TICK_NS`, and sets `is_heard` for each reply.

    `rtt_ns` is the shortest round trip since the path came up; longer ones include queueing. `active` counts the
    requests in flight. `trouble` says why the path went down last.
    """

    def __init__(self) -> None:
        self.state: Literal["down", "probing", "up"] = "down"
        self.is_heard = False
        self.rtt_ns = self.active = self.wanted_ns = 0
        self.trouble = ""
        self._silent = self._failures = self._backlog = self._spare_ticks = 0
        self._probed_ns = self._retry_ns = self._up_ns = 0

    def carry(self, size: int) -> None:
        """Note the payload bytes of a request or a reply on the path."""
        if size > TICK_BYTES:
            self._backlog = min(BACKLOG_BYTES_MAX, self._backlog + size)

    def tick(self, now_ns: int) -> Literal["", "probe", "lost"]:
        """Return what the owner must do now: nothing, send a probe, or give the path up."""
        if self.state == "down":
            if now_ns < self._retry_ns:
                return ""
            self.state, self._silent, self._probed_ns = "probing", 0, now_ns
            return "probe"
        self._silent = 0 if self.is_heard and self.state == "up" else self._silent + 1
        self.is_heard, self._backlog = False, max(0, self._backlog - TICK_BYTES)
        if self.state == "probing":
            return "lost" if self._silent >= CONNECT_TICKS else ""
        if self._silent == PROBE_TICKS:
            self._probed_ns, self._spare_ticks = now_ns, self._backlog // TICK_BYTES
            return "probe"
        return "lost" if self._silent >= LOST_TICKS + self._spare_ticks + 2 * self.rtt_ns // TICK_NS else ""

    def on_probe_reply(self, now_ns: int) -> bool:
        """Handle the reply to the last probe. Return True if the path has come up."""
        self.is_heard, rtt_ns = True, now_ns - self._probed_ns
        if self.state == "probing":
            self.state, self.rtt_ns, self._up_ns, self.trouble = "up", rtt_ns, now_ns, ""
            return True
        self.rtt_ns = min(self.rtt_ns, rtt_ns)
        return False

    def fail(self, now_ns: int, trouble: str) -> None:
        """Take the path down. The back-off doubles unless the path has been up for long."""
        if self.state == "up" and now_ns - self._up_ns >= RETRY_NS.limit:
            self._failures = 0
        if self.state != "down":
            self._retry_ns = now_ns + RETRY_NS.delay(self._failures)
            self.state, self.trouble, self._failures = "down", trouble, self._failures + 1

    def is_idle(self, now_ns: int) -> bool:
        """Return True if the path is to be closed."""
        return not self.active and now_ns - self.wanted_ns >= IDLE_NS

    def objection(self, hub: str, tree_rtt_ns: int) -> str:
        """Return why requests should not take this path to `hub`, or an empty string."""
        if self.state != "up":
            return f"{hub} cannot be reached: {self.trouble}" if self.trouble else f"probing {hub}"
        if self.rtt_ns > SLOWER_TIMES * tree_rtt_ns + SLOWER_MARGIN_NS:
            direct_ms, tree_ms = self.rtt_ns / NS_PER_MS, tree_rtt_ns / NS_PER_MS
            return f"the round trip to {hub} is {direct_ms:.0f} ms, and {tree_ms:.0f} ms along the tree"
        return ""
