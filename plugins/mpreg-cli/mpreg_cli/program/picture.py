"""The dashboard's data of a finished run: membership, findings and events. Times are seconds since it began.

Only changes are kept. `run_source.js` of the dashboard makes a picture of them for each moment.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from msgspec import to_builtins

from mpreg_core import (
    Coordinates,
    Json,
    LeaderChanged,
    MemberChanged,
    NodeId,
    NodeStateChanged,
    Occurrence,
    ParentChanged,
    StrategyFailed,
    SuccessionChanged,
)

LOOK_S = 0.5
"""Sampling interval."""

EVENTS_MAX = 2_000
TOLD = (LeaderChanged, MemberChanged, NodeStateChanged, ParentChanged, StrategyFailed, SuccessionChanged)

type State = tuple[str, NodeId | None, str]
"""The status of a node, its hub and its pool."""

NO_TRAFFIC: Mapping[str, Json] = {"begin": 0.0, "step": 1.0, "ok": [], "failed": [], "half_ms": [], "most_ms": []}


class Placed(Protocol):
    """An object that has a node's position in the tree."""

    @property
    def tier(self) -> str: ...
    @property
    def region(self) -> str: ...
    @property
    def coordinates(self) -> Coordinates | None: ...


class Picture:
    """Collects the observations of a run, in order of time."""

    def __init__(self) -> None:
        self._states: dict[NodeId, State] = {}
        self._changes: list[tuple[float, NodeId, str, NodeId | None, str]] = []
        self._findings: list[tuple[float, Json]] = []
        self._events: list[dict[str, Any]] = []

    def note(self, now_s: float, states: Iterable[tuple[NodeId, State]], core: Any, begun_s: float) -> None:
        """Note what has changed since the last time.

        `core` is the node that says what `mpreg doctor` would find, if there is one. The run began at `begun_s` of its
        wall clock.
        """
        for name, state in states:
            if self._states.get(name) != state:
                self._states[name] = state
                self._changes.append((now_s, name, *state))
        operations = None if core is None else core.plugin_features.get("operations")
        views = [] if operations is None else to_builtins(operations.views())
        found = [{**view, "since": round(view["since"] - begun_s, 1)} for view in views]
        if not self._findings or self._findings[-1][1] != found:
            self._findings.append((now_s, found))

    def hear(self, at_s: float, node: NodeId, pool: str, event: dict[str, Any]) -> None:
        """Record an event of a node. `event` is a result of `told`."""
        self._events.append({"at": max(0.0, at_s), "node": node, "pool": pool, "event": event})

    def told(self, occurrence: Occurrence, unsaid: Sequence[str] = ("joined", "updated")) -> dict[str, Any] | None:
        """Convert an event for the dashboard. None if it is not shown, or is a member change in `unsaid`."""
        event = occurrence.event
        if not isinstance(event, TOLD) or len(self._events) >= EVENTS_MAX:
            return None
        if isinstance(event, MemberChanged) and event.change in unsaid:
            return None
        told: dict[str, Any] = to_builtins(event)
        return told | {"member": {"id": event.member.id}} if isinstance(event, MemberChanged) else told

    def as_json(
        self,
        end_s: float,
        nodes: Mapping[NodeId, Placed],
        bars: Sequence[Mapping[str, Any]],
        traffic: Mapping[str, Json] = NO_TRAFFIC,
    ) -> dict[str, Any]:
        """All of it. `bars` are shown on the time line: each has `name`, `says`, `at` and `for`."""
        return {
            "end": end_s,
            "nodes": {
                name: {"tier": node.tier, "region": node.region, "coordinates": to_builtins(node.coordinates)}
                for name, node in nodes.items()
            },
            "changes": self._changes,
            "findings": self._findings,
            "events": sorted(self._events, key=lambda event: event["at"]),
            "faults": [*bars],
            "traffic": traffic,
        }
