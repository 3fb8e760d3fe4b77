"""The inner part: it leads to the recorder of its node, and hears when something goes wrong."""

import logging
import time
from functools import partial
from pathlib import Path
from typing import Any

from mpreg_core import MemberChanged, NodeConfig, StrategyFailed, ns
from mpreg_core.inside import Feature, FeatureContext
from mpreg_recorder.ring import Ring
from mpreg_recorder.saving import Saver
from mpreg_recorder.snapshots import Snapshot
from mpreg_recorder.tape import ERRANDS, Piece, Tape, asked
from mpreg_recorder.watched import WatchedNode

logger = logging.getLogger("mpreg.node")

NAME = "recorder"
S_PER_MINUTE = 60


YOUNG_S = 10.0
"""A node that ends sooner saves nothing: it could not start, and may try that again and again."""


class Recorder(Feature):
    """`tape` and `ring` are there if the node records, `saver` if it has a folder. A snapshot has none of them."""

    tape: Tape | None = None
    ring: Ring | None = None
    saver: Saver | None = None

    def __init__(self, context: FeatureContext) -> None:
        """It needs nothing of the node."""
        self.events = {MemberChanged: self.on_member, StrategyFailed: self.on_strategy}
        self._why = ("", "")  # the reason to save the ring after this step, in one word and for people

    def __getstate__(self) -> None:
        return None

    def watch(self, core: Any, tape: Tape, minutes: float, bytes_max: int) -> WatchedNode:
        """Record the node from now on. Gives what the driver calls instead of it."""
        self.tape = tape
        core.state.settings = asked(tape, core.state.settings)
        first = Snapshot(core)
        self._begun_ns, kept_ns = time.monotonic_ns(), ns(minutes * S_PER_MINUTE)
        self.ring = Ring(first, lambda: self._snapshot(core), self._begun_ns, kept_ns, bytes_max)
        return WatchedNode(tape, core, self.on_end)

    def stop(self, core: Any, error: Exception) -> None:
        """The recorder raised: the node goes on without it."""
        text = "the recorder raised, and this node runs without it"
        logger.error(text, exc_info=error, extra={"event": "RecorderFailed"})
        core.state.count("mpreg_core_errors_total")
        self.tape = self.ring = None

    def _snapshot(self, core: Any) -> Snapshot:
        assert self.tape is not None
        return Snapshot(core, {ERRANDS: dict(self.tape.errands)})

    def on_member(self, stack: object, event: MemberChanged) -> None:
        """A member of a pool changed: it may be a hub that is lost."""
        if event.change == "failed" and event.member.tier != "cluster":
            self._save_soon("hub-lost", f"the hub {event.member.id} failed")

    def on_strategy(self, stack: object, event: StrategyFailed) -> None:
        """A strategy raised."""
        if event.stopped:
            self._save_soon(f"{event.family}-stopped", f"the {event.family} {event.strategy} stopped")

    def on_end(self) -> None:
        """The node has ended, and did not leave before."""
        if time.monotonic_ns() - self._begun_ns >= ns(YOUNG_S):
            self._save_soon("ended", "this node ended without leaving")
            if self.tape is not None:
                self.tape.flush()

    def _save_soon(self, reason: str, what: str) -> None:
        """The node is in the middle of a step: save the ring when the tape has that, too."""
        if self.tape is not None and self.saver is not None and self.saver.is_due(reason):
            self._why = reason, what
            self.tape.entries_max = 1

    def keep(self, piece: Piece) -> None:
        """From the tape, between two steps."""
        assert self.ring is not None
        self.ring.keep(piece)
        reason, what = self._why
        if reason and self.saver is not None:
            self._why = "", ""
            self.saver.save(reason, what, self.ring.snapshot(), self.ring.pieces())


def watch(core: Any, config: NodeConfig) -> Any:
    """Record a node as its configuration says. If that fails, the node runs all the same."""
    recorder, section = core.brought.get(NAME), config.recorder
    if recorder is None or not section.minutes:
        return core
    tape = Tape(recorder.keep, partial(recorder.stop, core))
    try:
        if config.node.data_dir is not None:
            recorder.saver = Saver(config.node.id, Path(config.node.data_dir) / "recordings" / config.node.id)
        return recorder.watch(core, tape, section.minutes, section.bytes_max)
    except Exception as error:
        tape.end(error)
        return core
