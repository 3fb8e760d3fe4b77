"""Detects that a local hub has lost scope `region` with its regional hub. Only it knows whether it kept its vote."""

from collections.abc import Iterator

from mpreg_node.features.operations.finding import SILENT, Finding, listed, subjects
from mpreg_node.features.operations.findings import Findings
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.operations.layout import gone_since_retained, pool_layout
from mpreg_node.kernel.state import NodeState


def lost_region_scope(state: NodeState, findings: Findings) -> Iterator[Finding]:
    """Yield a finding if this hub is a guest of another region, and cannot commit in its own."""
    pool = f"regional:{state.settings.region}"
    if state.settings.tier != "local" or state.parent in (None, state.home_hub) or pool in state.stacks:
        return
    dead = {each.where for each in findings.known() if each.kind == "dead_hub"}
    if state.home_hub not in dead:
        return
    missing = {str(state.home_hub)}
    if state.retained is not None:
        layout = pool_layout(state.retained, dead | gone_since_retained(state))
        if len(layout.voters) >= layout.quorum:
            return
        missing |= {*state.retained.counted()} - {*layout.voters}
    why, also = (
        f"scope `region` is unavailable without {listed(sorted(missing))}",
        subjects("node", {state.id, *missing}),
    )
    yield finding_of("undecided", pool, state.wall_ms, also, lacking=(SILENT,), at=state.id, why=why)
