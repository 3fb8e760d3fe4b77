"""Converts deadlines between the monotonic clocks of a client and its hub, so that time in buffers counts.

The offset of the hub's clock lies between two bounds (Cristian's algorithm). A timestamp was taken before it arrived,
and after the ping that it answers was sent. The tightest bounds are kept, and they widen with the possible drift. Each
conversion uses the bound that makes the deadline later, so no request expires early while both clocks run.
"""

from math import inf

DRIFT = 0.001
"""The most by which the rates of two clocks differ. NTP slews each by up to 500 ppm."""


class ClockOffset:
    """The hub's clock minus the client's, for one connection. All times are in seconds."""

    def __init__(self) -> None:
        self._low_s, self._high_s = -inf, inf  # extrapolated to the client's time 0

    def on_timestamp(self, hub_s: float, now_s: float) -> None:
        """Record a time that the hub has sent."""
        offset_s, drift_s = hub_s - now_s, DRIFT * now_s
        if offset_s > self._low_s - drift_s:
            self._low_s = offset_s + drift_s
            if offset_s > self._high_s + drift_s:  # the client's clock has stood still
                self._high_s = inf

    def on_round_trip(self, sent_s: float, hub_s: float, now_s: float) -> None:
        """Record the time in the hub's response to a message."""
        if hub_s - sent_s < self._low_s - DRIFT * now_s:  # the hub's clock has stood still
            self._low_s = -inf
        self.on_timestamp(hub_s, now_s)
        self._high_s = min(self._high_s, hub_s - sent_s - DRIFT * sent_s)

    def to_client(self, hub_s: float, now_s: float) -> float:
        """Return a time of the hub on the client's clock, or infinity if it is unknown."""
        return hub_s - self._low_s + DRIFT * now_s

    def to_hub(self, client_s: float, now_s: float) -> float:
        """Return a time of the client on the hub's clock, or infinity if it is unknown."""
        return client_s + self._high_s + DRIFT * now_s
