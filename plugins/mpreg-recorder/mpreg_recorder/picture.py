"""Data for the dashboard's report of a recording: the node's view of its pools over time.

The bars on the time line are the times in which a member did not respond.
"""

from typing import Any

from mpreg_cli.program.picture import LOOK_S, Picture
from mpreg_core import Member, NodeId, Occurrence, seconds
from mpreg_recorder.reachability import Reachability, Silence
from mpreg_recorder.replay import Step


class ReportView:
    """Observer of a replay of `core` that samples its view."""

    def __init__(self, core: Any) -> None:
        self._core = core
        self._begun_ns = self._looked_ns = -1
        self._members: dict[NodeId, Member] = {}
        self._picture = Picture()

    def _since(self, at_ns: int) -> float:
        return round(max(0.0, seconds(at_ns - self._begun_ns)), 3)

    def observe(self, step: Step) -> None:
        """Take note of one step."""
        if self._begun_ns < 0:
            self._begun_ns = step.now_ns
        for action in step.actions:
            if isinstance(action, Occurrence) and (told := self._picture.told(action)) is not None:
                self._picture.hear(self._since(action.at_ns), self._core.state.id, action.pool, told)
        if self._looked_ns < 0 or seconds(step.now_ns - self._looked_ns) >= LOOK_S:
            self._looked_ns = step.now_ns
            self._note(self._since(step.now_ns))

    def _note(self, now_s: float) -> None:
        state = self._core.state
        seen = [(entry.member, stack.pool) for stack in state.lowest_first() for entry in stack.table]
        self._members.update((member.id, member) for member, _ in seen)
        states = [(member.id, (member.status, member.parent, pool)) for member, pool in seen]
        self._picture.note(now_s, states, self._core, state.wall_ms / 1000 - now_s)

    def as_json(self, reachability: Reachability) -> dict[str, Any]:
        """Return the report's data. `reachability` must have observed the same steps."""
        end_s, node = self._since(reachability.now_ns), self._core.state.id
        self._note(end_s)
        silences = [(member, silence) for member, all_ in reachability.silences.items() for silence in all_]
        bars = [self._bar(f"{member} did not respond", silence, end_s) for member, silence in silences]
        bars += [self._bar(f"{node} was paused", silence, end_s) for silence in reachability.pauses]
        shown = self._picture.as_json(end_s, self._members, sorted(bars, key=lambda bar: bar["at"]))
        return {"name": f"{node}, as recorded", "node": node, **shown}

    def _bar(self, name: str, silence: Silence, end_s: float) -> dict[str, Any]:
        begun_s = self._since(silence.begun_ns)
        ended_s = end_s if silence.ended_ns is None else self._since(silence.ended_ns)
        return {"name": name, "says": name, "at": begun_s, "for": ended_s - begun_s}
