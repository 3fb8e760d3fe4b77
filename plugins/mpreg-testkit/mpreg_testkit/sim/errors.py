"""Errors that end a simulated run at once, because they show a bug."""

from collections.abc import Iterable

from mpreg_core import NodeId


class RunawayError(AssertionError):
    """A node keeps stepping while no time passes: its strategy loops through messages or deadlines."""

    @classmethod
    def after(cls, node: NodeId, steps: int, strategies: Iterable[str]) -> RunawayError:
        """The error of a node that took so many steps and runs these strategies."""
        which = f"one of its strategies ({', '.join(strategies)}) feeds itself"
        return cls(f"{node} took {steps} steps in a millisecond of virtual time: {which}")


class CoreBugError(AssertionError):
    """The core raised at a node. A real node would continue, but a simulation stops to expose the bug."""
