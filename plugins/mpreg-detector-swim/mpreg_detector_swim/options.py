"""The options of `swim`, including those of Lifeguard. Times are seconds."""

from typing import Annotated

from msgspec import Meta, Struct


class SwimOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Probe timing, suspicion and dissemination.

    - `probe_interval`: how often this node probes a member. It probes one at a time, so its load does not grow with the
      pool. A dead member is suspected after 1.6 intervals on average.
    - `probe_timeout`: how long to wait for an ack. Indirect probes follow, with the same timeout. Set it above the
      slowest round trip of the pool. It may be longer than the interval.
    - `suspicion_timeout`: the longest time that a suspect has to refute. By default, in a pool of n:
      `suspicion_mult * max(1, log10(n)) * probe_interval`. Confirmations by other members shrink it to a third.
    - `indirect_checks`: how many other members probe an unresponsive member indirectly.
    - `suspicion_mult`: a higher number gives a suspect more time. The time is shortest after `suspicion_mult - 2`
      confirmations.
    - `retransmit_mult`: a node retransmits each membership update `retransmit_mult * ceil(log10(n + 1))` times.
    - `awareness_max`: a node that is itself degraded slows its probes by up to this factor. This prevents false
      positives (Lifeguard's local health multiplier).
    """

    probe_interval: Annotated[float, Meta(ge=0.05, le=60)] = 1.0
    probe_timeout: Annotated[float, Meta(ge=0.01, le=60)] = 0.5
    suspicion_timeout: Annotated[float, Meta(ge=0.05, le=3600)] | None = None
    indirect_checks: Annotated[int, Meta(ge=0, le=16)] = 3
    suspicion_mult: Annotated[int, Meta(ge=1, le=32)] = 4
    retransmit_mult: Annotated[int, Meta(ge=1, le=16)] = 4
    awareness_max: Annotated[int, Meta(ge=1, le=16)] = 8

    def __post_init__(self) -> None:
        if self.suspicion_timeout is not None and self.suspicion_timeout < self.probe_interval:
            raise ValueError(
                f"expected suspicion_timeout of at least probe_interval ({self.probe_interval} s), "
                f"got {self.suspicion_timeout}: a suspect needs time to refute"
            )
