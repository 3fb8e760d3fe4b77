"""The feature `recorder`: owns the input log and the ring of a node, and triggers an automatic save on trouble."""

import logging
import time
from functools import partial
from pathlib import Path
from typing import Any

from mpreg_core import MemberChanged, StrategyFailed, ns
from mpreg_node import FeatureContext, NodeConfig
from mpreg_recorder.autosave import Saver
from mpreg_recorder.gaps import GapReport
from mpreg_recorder.input_log import HANDLES, InputLog, Segment, record_results
from mpreg_recorder.proxy import NodeProxy
from mpreg_recorder.ring import Ring
from mpreg_recorder.snapshots import Snapshot

logger = logging.getLogger("mpreg.node")

NAME = "recorder"
S_PER_MINUTE = 60


UPTIME_S_MIN = 10.0
"""A node that ends sooner saves nothing: it could not start, and may try that again and again."""


class Recorder(GapReport):
    """The recorder of one node. `log` and `ring` exist while it records, `saver` if it has a folder.

    None of them is part of a snapshot.
    """

    log: InputLog | None = None
    ring: Ring | None = None
    saver: Saver | None = None

    def __init__(self, context: FeatureContext) -> None:
        """Subscribe to the events that trigger a save."""
        self.state = context.state
        self.events = {MemberChanged: self.on_member, StrategyFailed: self.on_strategy}
        self._has_failed = False
        self._why = ("", "")  # the reason to save the ring after this step, in one word and for people

    def __getstate__(self) -> dict[str, Any]:
        return {"state": self.state, "shown_until_ns": self.shown_until_ns}

    def watch(self, core: Any, log: InputLog, minutes: float, bytes_max: int) -> NodeProxy:
        """Start recording. Return the proxy that the driver calls instead of the node."""
        self.log = log
        core.state.settings = record_results(log, core.state.settings)
        first = Snapshot(core)
        self._begun_ns, kept_ns = time.monotonic_ns(), ns(minutes * S_PER_MINUTE)
        self.ring = Ring(first, lambda: self._snapshot(core), self._begun_ns, kept_ns, bytes_max)
        return NodeProxy(log, core, self.on_end)

    def stop(self, core: Any, error: Exception) -> None:
        """Stop recording after an error of the recorder. The node keeps running."""
        if self._has_failed:  # the rest of the same step may raise again
            return
        self._has_failed = True
        text = "the recorder raised, and this node runs without it"
        logger.error(text, exc_info=error, extra={"event": "RecorderFailed"})
        core.state.count("mpreg_core_errors_total")
        self.log = self.ring = None

    def _snapshot(self, core: Any) -> Snapshot:
        assert self.log is not None
        return Snapshot(core, {HANDLES: dict(self.log.handles)})

    def on_member(self, stack: object, event: MemberChanged) -> None:
        """Save the ring if a hub has failed. If one is suspect, let a full ring make room for what follows."""
        if event.member.tier == "cluster":
            return
        if event.change == "failed":
            self._save_soon("hub-lost", f"the hub {event.member.id} failed")
        elif event.change == "suspect" and self.log is not None and self.ring is not None:
            self.ring.expects_incident, self.log.entries_max = True, 1

    def on_strategy(self, stack: object, event: StrategyFailed) -> None:
        """Save the ring if a strategy was stopped."""
        if event.stopped:
            self._save_soon(f"{event.family}-stopped", f"the {event.family} {event.strategy} stopped")

    def on_end(self) -> None:
        """Save the ring, because the node has ended without leaving."""
        if time.monotonic_ns() - self._begun_ns >= ns(UPTIME_S_MIN):
            self._save_soon("ended", "this node exited without leaving")
            if self.log is not None:
                self.log.flush()

    def _save_soon(self, reason: str, what: str) -> None:
        """Save the ring after the current step, when the log has that step, too."""
        if self.log is not None and self.saver is not None and self.saver.is_due(reason):
            self._why = reason, what
            self.log.entries_max = 1

    def keep(self, segment: Segment) -> None:
        """Add a segment to the ring. The log calls this between two steps."""
        assert self.log is not None
        assert self.ring is not None
        ring, (reason, what) = self.ring, self._why
        if ring.is_full:
            self.on_gap()
        if not (reason and ring.is_full):  # else a new snapshot could evict all that there is to save
            ring.keep(segment)
        self.log.is_paused = ring.is_full
        if reason and self.saver is not None:
            self._why = "", ""
            self.saver.save(reason, what, ring.snapshot(), ring.segments(), ring.span(time.monotonic_ns()))


def watch(core: Any, config: NodeConfig) -> Any:
    """Record a node as its configuration says. If that fails, the node runs all the same."""
    recorder, section = core.plugin_features.get(NAME), config.recorder
    if recorder is None or not section.minutes:
        return core
    log = InputLog(recorder.keep, partial(recorder.stop, core))
    try:
        if config.node.data_dir is not None:
            recorder.saver = Saver(config.node.id, Path(config.node.data_dir) / "recordings" / config.node.id)
        return recorder.watch(core, log, section.minutes, section.bytes_max)
    except Exception as error:
        log.end(error)
        return core
