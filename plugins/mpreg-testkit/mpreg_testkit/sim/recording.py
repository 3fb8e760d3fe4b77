"""Records a simulated run for the dashboard: membership, findings and events."""

from collections.abc import Sequence
from math import ceil
from statistics import quantiles

from mpreg_cli.program.picture import LOOK_S, Picture, State
from mpreg_core import Json, LeaderChanged, MemberChanged, Occurrence, seconds
from mpreg_testkit.sim.faults import KINDS, Schedule
from mpreg_testkit.sim.fleet import Fleet
from mpreg_testkit.sim.node import SimNode
from mpreg_testkit.sim.world import EPOCH_MS

REPEATED_S = 10.0
"""Window in which equal events of several nodes are recorded once."""

STEPS_MAX = 200


class Recording:
    """Looks at a fleet while it runs. `as_json` gives all that was seen."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._begun_s = seconds(fleet.world.now_ns)
        self._looked_s = -LOOK_S
        self._picture = Picture()
        self._recorded_s: dict[str, float] = {}

    @property
    def now_s(self) -> float:
        """Since the run began."""
        return round(seconds(self._fleet.world.now_ns) - self._begun_s, 3)

    def look(self) -> None:
        """Note what has changed since the last time. The first hub that runs says what is wrong."""
        now_s, nodes = self.now_s, self._fleet.world.nodes
        if now_s - self._looked_s < LOOK_S:
            return
        self._looked_s = now_s
        hub = next((node.core for node in nodes.values() if node.alive and not node.paused), None)
        states = [(name, _state_of(node)) for name, node in nodes.items()]
        self._picture.note(now_s, states, hub, EPOCH_MS / 1000 + self._begun_s)

    def hear(self, node: SimNode, occurrence: Occurrence) -> None:
        """A node saw something."""
        if node.settings.tier == "cluster":
            return
        told = self._picture.told(occurrence, unsaid=("joined", "updated", "suspect"))
        if told is None:
            return
        about = told | dict.fromkeys(("by", "cause", "previous", "reason"))  # of these, each node has its own
        key = str(about if isinstance(occurrence.event, MemberChanged | LeaderChanged) else (node.id, about))
        at_s = round(seconds(occurrence.at_ns) - self._begun_s, 3)
        if at_s - self._recorded_s.get(key, -REPEATED_S) >= REPEATED_S:
            self._recorded_s[key] = at_s
            self._picture.hear(at_s, node.id, occurrence.pool, told)

    def as_json(
        self, faults: Schedule, worked_s: float, requests: Sequence[tuple[float, float | None]]
    ) -> dict[str, Json]:
        """All of it. The faults count from `worked_s`.

        `requests` has when each ended, and how many ms it took, or None if it failed.
        """
        bars = [
            {
                "name": f"{fault.kind} {fault.target}".strip(),
                "says": KINDS[fault.kind].says,
                "at": worked_s + fault.at_s,
                "for": fault.for_s,
            }
            for fault in faults
        ]
        nodes = {name: node.settings for name, node in self._fleet.world.nodes.items()}
        return self._picture.as_json(self.now_s, nodes, bars, _traffic(requests, self.now_s))


def _state_of(node: SimNode) -> State:
    """Its status, its hub and its pool."""
    state = node.core.state
    pools = state.lowest_first()
    pool = pools[-1].pool if pools else ""
    status = "failed" if not node.alive else "suspect" if node.paused else "alive"
    return status, state.parent, pool


def _traffic(requests: Sequence[tuple[float, float | None]], end_s: float) -> dict[str, Json]:
    """As `GET /api/traffic` tells it, in at most `STEPS_MAX` steps."""
    step = max(1, ceil(end_s / STEPS_MAX))
    steps: list[list[float | None]] = [[] for _ in range(int(end_s // step) + 1)]
    for at_s, took_ms in requests:
        steps[min(int(at_s // step), len(steps) - 1)].append(took_ms)
    answered = [sorted(each for each in took if each is not None) for took in steps]
    return {
        "begin": 0.0,
        "step": float(step),
        "ok": [len(each) for each in answered],
        "failed": [len(took) - len(good) for took, good in zip(steps, answered, strict=True)],
        "half_ms": [_share(each, 50) for each in answered],
        "most_ms": [_share(each, 99) for each in answered],
    }


def _share(values: Sequence[float], percent: int) -> float | None:
    if len(values) < 2:
        return round(values[0], 3) if values else None
    return round(quantiles(values, n=100, method="inclusive")[percent - 1], 3)
