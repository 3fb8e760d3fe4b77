"""Disk probe: checks that records become durable in time. A hung or slow disk reports no error by itself."""

from mpreg_core.units import NS_PER_S, seconds
from mpreg_node.kernel.state import NodeState

JOURNAL = "probe"

WRITE_NS = 60 * NS_PER_S
"""Interval at which the node writes a record of its own. Each replaces the one before."""

FAILING_NS = 5 * NS_PER_S
"""The disk fails if it has written no record in time for this time."""


class DiskProbe:
    """Judges `NodeState.writes`, and writes a record now and then, or as long as the last one was slow."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._written_ns: int | None = None

    def look(self) -> None:
        """Write if it is time."""
        state, now_ns = self._state, self._state.now_ns
        if self._written_ns is None:
            self._written_ns = now_ns
        is_due = now_ns - self._written_ns >= WRITE_NS or state.writes.slow_since_ns is not None
        if is_due and state.settings.durable and JOURNAL not in state.writes.open:
            self._written_ns = now_ns
            state.journal(JOURNAL).append(b"1", checkpoint=True)

    def failure(self) -> str:
        """Describe a slow disk, or return an empty string. A pause of this process does not count."""
        writes, now_ns, woke_ns = self._state.writes, self._state.now_ns, self._state.woke_ns
        waited_ns = now_ns - max(woke_ns, min((at_ns for _, at_ns in writes.open.values()), default=now_ns))
        if waited_ns >= FAILING_NS:
            return f"a record has waited {seconds(waited_ns):.0f} s for the disk"
        if writes.slow_since_ns is not None and writes.slow_until_ns - max(woke_ns, writes.slow_since_ns) >= FAILING_NS:
            return f"the disk takes {seconds(writes.took_ns):.1f} s to write a record"
        return ""
