"""The options of `phi`: those shared with `swim`, so that a tier can swap the two, and its own. Times are seconds."""

from typing import Annotated

from msgspec import Meta, Struct

Seconds = Annotated[float, Meta(ge=0.01, le=3600)]


class PhiOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Probe timing and the suspicion threshold.

    - `probe_interval`: how often each monitored member is probed.
    - `probe_timeout`: if a member does not respond within this time, it is probed again over TCP, because a firewall
      may block UDP. It may be longer than the interval.
    - `suspicion_timeout`: how long a suspect has to refute before it is declared failed. By default, 4 intervals. If a
      second watcher confirms, one interval is enough.
    - `threshold`: the phi value above which a member is suspected. 8 means one false positive in 10^8 responses, if the
      network does not change.
    - `window`: how many inter-arrival times are kept for each member.
    - `min_deviation`: the minimum standard deviation of inter-arrival times. By default, a tenth of the interval. A
      lower value causes false positives in a very steady network.
    - `acceptable_pause`: extra silence that is always tolerated, for a busy process or a lost response. By default, 2
      intervals.
    - `first_estimate`: the inter-arrival time that is assumed at first. By default, `probe_interval`.
    - `watchers`: how many members monitor each member in a larger pool. The load of a node does not grow with the pool.
    """

    probe_interval: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    probe_timeout: Annotated[float, Meta(ge=0.01, le=60)] = 0.5
    suspicion_timeout: Seconds | None = None
    threshold: Annotated[float, Meta(ge=0.5, le=100)] = 8.0
    window: Annotated[int, Meta(ge=4, le=10_000)] = 200
    min_deviation: Seconds | None = None
    acceptable_pause: Annotated[float, Meta(ge=0, le=3600)] | None = None
    first_estimate: Seconds | None = None
    watchers: Annotated[int, Meta(ge=2, le=64)] = 5

    def __post_init__(self) -> None:
        if self.suspicion_timeout is not None and self.suspicion_timeout < self.probe_interval:
            raise ValueError(
                f"expected suspicion_timeout of at least probe_interval ({self.probe_interval} s), got "
                f"{self.suspicion_timeout}: a suspect needs time to refute"
            )
