"""A minimal engine change in a pool: each member closes the old engine, and builds the new one in its place.

It stands in for the node's feature `swap`, and knows only what the engines emit.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from mpreg_core import Closed, Decided, Emit, NodeId
from mpreg_node import Feature
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.bindings import NodeSettings, PartsOf, StrategyBinding
from mpreg_node.kernel.migration import StrategyMigration
from mpreg_node.kernel.pool_stack import PoolStack

CHANGE = "change"
"""Marker key that the pool's old engine has decided. An engine without it was bootstrapped separately by a member that
lost its state, and will be discarded."""


def is_of_pool(decided: Sequence[Decided]) -> bool:
    """True if an engine with these decisions is the pool's."""
    return any(each.key.endswith(f"/{CHANGE}") for each in decided)


class DecisionHistory:
    """The decisions that the members' machines of one engine emitted. `complaints` lists the violations.

    `newest` has the highest index of each key that any member emitted. `heard` has what each member emitted in its
    current run. `before` is the history of the engine that this one follows.
    """

    def __init__(self, before: DecisionHistory | None = None) -> None:
        self.before = before
        self.newest: dict[str, int] = {}
        self.heard: dict[NodeId, dict[str, int]] = {}
        self.closed: dict[NodeId, tuple[Closed, Sequence[Decided]]] = {}
        self.complaints: list[str] = []

    def part(self, part: StrategyBinding) -> StrategyBinding:
        """Wrap a part, so that the events of its machines are recorded."""
        return replace(part, create=lambda context: _ObservedMachine(part.create(context), self, context.me.id))

    def on_committed(self, node: NodeId, event: Decided) -> None:
        """Record a member's decision."""
        heard = self.heard[node]
        heard[event.key] = max(event.index, heard.get(event.key, 0))
        if self.before is not None and event.index <= self.before.newest.get(event.key, 0):
            return  # of the engine before: told again after a restart
        if event.index > self.newest.get(event.key, 0):
            self.newest[event.key] = event.index
            if self.closed:
                self.complaints.append(
                    f"{node} emitted {event.proposal}, after {min(self.closed)} had emitted `Closed`"
                )

    def on_closed(self, node: NodeId, event: Closed, decided: Sequence[Decided]) -> None:
        """Record that a member's engine has closed."""
        if not is_of_pool(decided) and self.newest:
            return
        missing = [key for key, index in self.newest.items() if self.heard[node].get(key, 0) < index]
        if missing:
            self.complaints.append(f"{node} emitted `Closed` before it emitted the last decisions of {missing[:3]}")
        if event.forgot:
            self.complaints.append(f"{node} has its journal, and reported that it `forgot`")
        given = {each.key: each.index for each in decided}
        all_ = self.newest if self.before is None else {**self.before.newest, **self.newest}
        lacking = [key for key, index in all_.items() if given.get(key, 0) < index]
        if lacking:
            self.complaints.append(f"`decided()` at {node} lacks the last decisions of {lacking[:3]}")
        by, (first, told) = next(iter(self.closed.items()), (node, (event, decided)))
        if (first.number, first.voters) != (event.number, event.voters):
            self.complaints.append(f"{node} emitted {event}, and {by} {first}")
        if [(each.proposal, each.index) for each in told] != [(each.proposal, each.index) for each in decided]:
            self.complaints.append(f"`decided()` gives {len(decided)} decisions at {node}, and other ones at {by}")
        self.closed[node] = event, decided


class _ObservedMachine:
    """Wraps a machine, and records its events."""

    def __init__(self, machine: Any, told: DecisionHistory, node: NodeId) -> None:
        self._machine = machine
        self._told = told
        self._node = node
        told.heard[node] = {}  # a new process run: the core has lost its state

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._machine, name)
        return partial(self._call, found) if name.startswith("on_") else found

    def _call(self, found: Callable[..., Iterable[Any]], *arguments: Any) -> Any:
        effects = found(*arguments)
        for event in [effect.event for effect in effects if isinstance(effect, Emit)]:
            if isinstance(event, Decided) and event.status == "committed":
                self._told.on_committed(self._node, event)
            elif isinstance(event, Closed):
                self._told.on_closed(self._node, event, self._machine.decided())
        return effects


class Change(Feature):
    """One member's part: `begin` closes the pool's engine, and the `next` one takes over."""

    def __init__(self, core: NodeCore, following: StrategyBinding) -> None:
        self._beside = StrategyMigration(core.state, core.pools)
        self._following = following
        self.events = {Closed: self.on_end}

    def begin(self, stack: PoolStack) -> None:
        """The pool changes."""
        stack.consensus.call("on_close")

    def on_end(self, stack: PoolStack, closed: Closed) -> None:
        """Start the next engine, because the old one has closed on this member."""
        decided = stack.consensus.machine.decided()
        if stack.consensus.follows is None and is_of_pool(decided):
            self._beside.succeed(stack, self._following, closed, decided)


def core_that_changes(following: StrategyBinding) -> Callable[[NodeSettings, PartsOf], NodeCore]:
    """For a `World`: nodes whose engine may be closed. `core.change` is the feature."""

    def make(settings: NodeSettings, parts_of: PartsOf) -> NodeCore:
        core = NodeCore(settings, parts_of)
        core.change = Change(core, following)  # type: ignore[attr-defined]
        core.add(core.change)  # type: ignore[attr-defined]
        return core

    return make
