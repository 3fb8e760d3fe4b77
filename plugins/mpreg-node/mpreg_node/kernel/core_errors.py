"""Containment of the node's own bugs.

A bug does not stop a node. The node counts the error, reports it, drops the input that caused it, and continues.
Otherwise one bad frame, sent to all nodes, could stop the whole federation.
"""

from collections.abc import Callable

from mpreg_core.contracts.events import CoreFailed
from mpreg_core.errors import in_words, place_of
from mpreg_node.kernel.context import NodeContext
from mpreg_node.kernel.throttle import EventThrottle


class CoreErrors:
    """Counter and reporter of unexpected exceptions. `last` is the latest one, for logs and tests."""

    def __init__(self, state: NodeContext) -> None:
        self._state = state
        self._throttle = EventThrottle()
        self.last: Exception | None = None

    def add(self, work: str, error: Exception, cause: str = "") -> None:
        """Count an exception raised during `work`, and report it unless throttled. `cause` names the input's sender."""
        state, place = self._state, place_of(error)
        self.last = error
        state.count("mpreg_core_errors_total")
        count = self._throttle.add(state.now_ns, (work, place))
        if count:
            state.notify("", CoreFailed(work, f"{in_words(error):.500} ({place})", cause, count))

    def attempt(self, work: str, act: Callable[..., object], *arguments: object) -> bool:
        """Call `act`, and contain its exception. Return False if it raised."""
        try:
            act(*arguments)
        except Exception as error:
            self.add(work, error)
            return False
        return True
