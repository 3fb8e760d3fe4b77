"""The cases of the benchmark: a layout of six servers, a load, and a slice of the trace."""

from collections.abc import Sequence
from itertools import accumulate
from typing import NamedTuple

from mpreg_testkit.traces.model import Request, capacity_of, spread_over
from mpreg_testkit.traces.setup import InstanceGroup, Setup

SPEEDS, SLOTS, TIMEOUT_S = (1.0, 1.0, 0.5, 1.0, 1.0, 0.5), 4, 20.0
HOME = "us"

LAYOUTS = {
    "one": ((HOME, 1),) * 6,
    "regions": ((HOME, 1),) * 3 + (("eu", 1),) * 3,
    "hubs": ((HOME, 1),) * 2 + ((HOME, 2),) * 2 + ((HOME, 3),) * 2,
}
"""The region and the hub of each server. The callers take turns at the hubs of `HOME`."""

LOOPBACK_S = 0.000_5


class Case(NamedTuple):
    """`urgent` is the share of the requests that have a higher priority."""

    layout: str
    load: float
    has_limit: bool = True
    urgent: float = 0.0

    @property
    def name(self) -> str:
        """The case in a table."""
        return f"{self.layout}, {100 * self.load:g} %{'' if self.has_limit else ', no limit'}"

    @property
    def setup(self) -> Setup:
        """The case as `mpreg simulate` takes it."""
        groups = (
            InstanceGroup(slots=SLOTS, speed=speed, region=region, hub=hub, declared=self.has_limit)
            for speed, (region, hub) in zip(SPEEDS, LAYOUTS[self.layout], strict=True)
        )
        return Setup(instances=tuple(groups), callers=(HOME,), round_trip=LOOPBACK_S, timeout=TIMEOUT_S)

    def slice_of(self, trace: Sequence[Request], skip: int, seconds: float) -> list[Request]:
        """Return the requests after `skip` rows that give the load for `seconds`. Raises `ValueError`."""
        work_s = self.load * seconds * capacity_of(self.setup.each_instance())
        sums = accumulate(it.cost_s for it in trace[skip:])
        taken = trace[skip : skip + next((count for count, sum_s in enumerate(sums, 1) if sum_s >= work_s), 0)]
        if not taken or taken[0].arrival_s == taken[-1].arrival_s:
            raise ValueError(
                f"expected several arrivals with {work_s:g} s of cost after row {skip}, "
                f"got too few in {len(trace)} rows: change --slices or --seconds"
            )
        return [
            it._replace(priority=int((row + 1) * self.urgent) - int(row * self.urgent))
            for row, it in enumerate(spread_over(taken, seconds))
        ]


CASES = (
    Case("one", 0.85),
    Case("regions", 0.85),
    Case("hubs", 0.85),
    Case("one", 1.3),
    Case("regions", 0.85, has_limit=False),
    Case("one", 3.0, urgent=0.1),
)
