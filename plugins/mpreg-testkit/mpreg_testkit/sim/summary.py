"""The result of a simulated run as text: its measurements, and the invariants that were checked."""

from collections.abc import Mapping, Sequence
from typing import Any

from mpreg_cli.program.text import facts, table
from mpreg_core.names import tier_name
from mpreg_testkit.sim.checkers import CHECKERS
from mpreg_testkit.sim.comparison import Row, side_by_side
from mpreg_testkit.sim.report import figures
from mpreg_testkit.sim.scenario import Outcome

EXPECTED_FAILURES = (
    "A request may fail during a fault: that violates no invariant.\n"
    "It must end once and by its deadline, unless its caller stops first."
)

COMPARED = (
    ("formed after", "s", "formed_s"),
    ("recovered after", "s", "whole_again_s"),
    ("requests sent", "", "requests"),
    ("requests answered", "", "requests_answered"),
    ("failed: {}", "", "requests_failed"),
    ("request latency p50", "ms", "request_ms_p50"),
    ("request latency p99", "ms", "request_ms_p99"),
    ("write replication p50", "s", "spread_s_p50"),
    ("write replication p99", "s", "spread_s_p99"),
    ("decision latency p50", "ms", "decision_ms_p50"),
    ("decision latency p99", "ms", "decision_ms_p99"),
    ("failure detection p50", "s", "detection_s_p50"),
    ("failure detection max", "s", "detection_s_max"),
    ("false positives", "", "false_failures"),
    ("simulated time", "s", "virtual_s"),
    ("traffic", "frames", "frames"),
    ("traffic", "B", "bytes"),
    ("per {} node", "frames/s", "frames_per_node_s"),
    ("per {} node", "B/s", "bytes_per_node_s"),
    ("per idle node", "frames/s", "idle_frames_per_node_s"),
    ("per idle node", "B/s", "idle_bytes_per_node_s"),
    ("region pairs", "", "region_pairs"),
    ("region pairs answered", "", "region_pairs_answered"),
    ("stretch p50", "", "stretch_p50"),
    ("stretch p95", "", "stretch_p95"),
    ("stretch max", "", "stretch_max"),
    ("worst pair", "", "stretch_max_pair"),
    ("detours available", "", "detours"),
    ("detours taken", "", "detours_taken"),
)
"""The label, unit and figure of each row of a comparison. A figure that is a mapping has a row for each key."""


def comparison(pair: Sequence[tuple[str, Outcome]]) -> str:
    """Render two runs that differ only in their strategies: what they share, then one table with the differences."""
    runs: list[Mapping[str, Any]] = [figures(name, outcome) for name, outcome in pair]
    shared = {label: text for label, text in _measurements(runs[0]).items() if label in ("nodes", "seed", "faults")}
    shared["digest"] = ", ".join(run["digest"] for run in runs)
    rows = [Row("result", "", [_result(run) for run in runs])]
    for label, unit, key in COMPARED:
        if isinstance(runs[0].get(key), dict):
            names = dict.fromkeys(name for run in runs for name in run[key])
            rows += [Row(label.format(name), unit, [run[key].get(name, 0) for run in runs]) for name in names]
        else:
            rows.append(Row(label, unit, [run.get(key) for run in runs]))
    header, *cells = side_by_side([name for name, _ in pair], rows, has_difference=True)
    parts = [facts(shared), table(header, cells)]
    if any(outcome.held and outcome.failures for _, outcome in pair):
        parts.append(EXPECTED_FAILURES)
    return "\n\n".join(parts)


def summary(name: str, outcome: Outcome) -> str:
    """Render the measurements, then each invariant with its result."""
    parts = [facts(_measurements(figures(name, outcome)))]
    if outcome.formed_s is not None:
        violated = dict(outcome.violations)
        rows = [("VIOLATED" if each.__name__ in violated else "held", each.__doc__) for each in CHECKERS]
        parts.append(table(("RESULT", "INVARIANT"), rows, fold=("INVARIANT",)))
    if outcome.held and outcome.failures:
        parts.append(EXPECTED_FAILURES)
    return "\n\n".join(parts)


def _measurements(run: Mapping[str, Any]) -> dict[str, str]:
    failed = run["requests_failed"]
    rows = {
        "name": run["name"],
        "result": _result(run),
        "nodes": f"{run['nodes']:,}",
        "seed": str(run["seed"]),
        "digest": run["digest"],
        "faults": ", ".join(run["faults"]),
        "simulated time": f"{run['virtual_s']:g} s",
        "formed after": _values(run, "s", {"": "formed_s"}),
        "recovered after": _values(run, "s", {"": "whole_again_s"}),
        "requests": f"{run['requests']:,} sent, {run['requests_answered']:,} answered, {sum(failed.values()):,} failed",
        "failed by cause": ", ".join(f"{count:,} {cause}" for cause, count in failed.items()),
        "request latency": _values(run, "ms", {"p50": "request_ms_p50", "p99": "request_ms_p99"}),
        "write replication": _values(run, "s", {"p50": "spread_s_p50", "p99": "spread_s_p99"}),
        "failure detection": _values(run, "s", {"p50": "detection_s_p50", "max": "detection_s_max"}),
        "false positives": str(run["false_failures"]),
        "traffic": f"{run['frames']:,} frames, {run['bytes']:,} bytes",
        **{
            f"per {tier_name(tier)} node": _rate(frames_s, run["bytes_per_node_s"][tier])
            for tier, frames_s in run["frames_per_node_s"].items()
        },
        "per idle node": _rate(run["idle_frames_per_node_s"], run["idle_bytes_per_node_s"]),
    }
    if "region_pairs" in run:
        rows |= {
            "region pairs": f"{run['region_pairs_answered']} of {run['region_pairs']} answered",
            "stretch": _values(run, "", {"p50": "stretch_p50", "p95": "stretch_p95", "max": "stretch_max"}),
            "worst pair": run["stretch_max_pair"],
            "detours": f"{run['detours_taken']} taken, {run['detours']} available",
        }
    return {label: text for label, text in rows.items() if text}


def _result(run: Mapping[str, Any]) -> str:
    if run["formed_s"] is None:
        return "FAILED: the federation did not form, so no invariant was checked"
    if run["held"]:
        return f"held: all {len(CHECKERS)} invariants"
    return f"VIOLATED: {len(run['violations'])} of {len(CHECKERS)} invariants"


def _values(run: Mapping[str, Any], unit: str, keys: Mapping[str, str]) -> str:
    """Format the figures that were measured, as in `p50 2.5 ms, p99 10 ms`."""
    return ", ".join(f"{label} {run[key]:g} {unit}".strip() for label, key in keys.items() if run[key] is not None)


def _rate(frames_s: float, bytes_s: float) -> str:
    return f"{frames_s:,.1f} frames/s, {bytes_s:,.0f} B/s"
