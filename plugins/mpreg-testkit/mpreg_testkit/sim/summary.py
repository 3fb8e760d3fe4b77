"""The result of a simulated run as text: its measurements, and the invariants that were checked."""

from collections.abc import Mapping
from typing import Any

from mpreg_cli.program.text import facts, table
from mpreg_testkit.sim.checkers import CHECKERS
from mpreg_testkit.sim.report import figures
from mpreg_testkit.sim.scenario import Outcome

EXPECTED_FAILURES = (
    "A request may fail during a fault: that violates no invariant.\n"
    "It must end once and by its deadline, unless its caller stops first."
)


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
            f"per {tier} node": _rate(frames_s, run["bytes_per_node_s"][tier])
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
