"""The order in which instances are listed: as the load balancer prefers them.

First by health. Then a full instance comes after those with room. Then by locality: the caller's zone, its region, and
the other regions by round trip and distance. The load only orders instances that are equally near.
"""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from msgspec import structs

from mpreg_core.api.catalog import INSTANCE_STATUSES, Instance
from mpreg_core.api.clusters import Candidate, Coordinates
from mpreg_core.contracts.members import great_circle_km
from mpreg_core.ids import Region

LOAD_STEPS = 10
RTT_STEP_MS = 2.0
KM_STEP = 100.0
"""Differences within a step are noise: they leave the order to the next measure."""

HEALTH_ORDER = {status: order for order, status in enumerate(INSTANCE_STATUSES)}


class CallerLocation(NamedTuple):
    """Location of the caller. For a remote caller only `near` is known, and round trips from here do not count."""

    near: Coordinates | None = None
    region: Region | None = None
    zone: str = ""

    def rank(self, instances: Iterable[Instance]) -> list[Instance]:
        """The instances with their distance, best first; equal ones by id, then node."""
        return sorted(map(self._measured, instances), key=self._order)

    def _measured(self, instance: Instance) -> Instance:
        place = instance.coordinates
        km = great_circle_km(self.near, place) if self.near is not None and place is not None else None
        return structs.replace(instance, distance_km=km, rtt_ms=instance.rtt_ms if self.region is not None else None)

    def _order(self, it: Instance) -> tuple[object, ...]:
        km = inf if it.distance_km is None else it.distance_km
        steps = inf if it.rtt_ms is None else it.rtt_ms // RTT_STEP_MS, inf if km == inf else km // KM_STEP
        locality = (1, *steps) if it.region != self.region else (0, bool(self.zone) and it.zone != self.zone, 0)
        is_ejected = it.breaker in ("open", "half_open")
        health = max(HEALTH_ORDER[it.status], is_ejected), is_ejected
        return health, it.load >= 1, locality, int(it.load * LOAD_STEPS), steps[0], km, it.id, it.node

    def candidate(self, it: Instance, age_seconds: float | None = None, note: str = "") -> Candidate:
        """A ranked instance as `discover` lists it, with why it has its rank."""
        why = [note] if note else []
        why += [it.status, f"load {it.load:.2f}"]
        if it.breaker != "closed":
            why.append(f"breaker {it.breaker.replace('_', '-')} ({it.breaker_reason})")
        if self.region not in (None, it.region):
            why.append("not in this region")
        if self.zone:
            why.append("in this zone" if it.zone == self.zone else "not in this zone")
        why.append("round trip unknown" if it.rtt_ms is None else f"round trip {it.rtt_ms:.1f} ms")
        why.append("distance unknown" if it.distance_km is None else f"{it.distance_km:.0f} km away")
        return Candidate(
            service=it.service,
            cluster=it.id,
            hub=it.hub,
            region=it.region,
            node="" if it.kind == "application" else it.node,
            status=it.status,
            load=it.load,
            distance_km=it.distance_km,
            rtt_ms=it.rtt_ms,
            endpoints=it.endpoints,
            why=f"{it.output}" if it.status == "unknown" else ", ".join(why),
            age_seconds=age_seconds,
            breaker=it.breaker,
            breaker_reason=it.breaker_reason,
        )
