"""Tells `mpreg doctor` that a recording would have a gap."""

from collections.abc import Sequence

from mpreg_core import NS_PER_S
from mpreg_node import Feature
from mpreg_node.kernel.feature import Problem
from mpreg_node.kernel.state import NodeState

SHOWN_NS = 60 * NS_PER_S
"""A busy node records again at each snapshot. The finding outlasts that, so that it does not come and go."""


class GapReport(Feature):
    """The part of the recorder that a replay has, too, because the node publishes its findings.

    `shown_until_ns` changes only while nothing is recorded. So each snapshot has the value that its steps read.
    """

    state: NodeState
    shown_until_ns = 0

    def on_gap(self) -> None:
        """Note that inputs are being dropped."""
        self.shown_until_ns = self.state.now_ns + SHOWN_NS

    def problems(self) -> Sequence[Problem]:
        """Return a warning if inputs were dropped recently."""
        if not self.shown_until_ns or self.state.now_ns >= self.shown_until_ns:
            return ()
        what = f"the recording of {self.state.id} has gaps: its inputs do not fit into `recorder.bytes_max`"
        return (Problem("recording_gap", self.state.id, what),)
