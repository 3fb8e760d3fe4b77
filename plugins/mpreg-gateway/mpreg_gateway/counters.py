"""The inner part of the feature: keeps the gateway's counts in the node, where they outlast a restart of the port."""

from collections.abc import Sequence

from mpreg_node import CounterKey, Feature, FeatureContext


class Counters(Feature):
    """Takes the counts in batches, so that counting costs a request no step of the node."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state

    def add(self, counts: Sequence[tuple[CounterKey, int]]) -> None:
        """Add to the node's counters."""
        for (name, labels), amount in counts:
            self._state.count(name, amount, **dict(labels))
