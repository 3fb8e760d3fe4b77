"""A feature: each node tracks the members that joined its pools last, and reports them to programs and other nodes."""

from collections import deque

from mpreg_core import MemberChanged, Request, hookimpl
from mpreg_node import Feature, FeatureAccess, FeatureContext, FeatureSpec

KEPT_MAX = 10


class Arrivals(Feature):
    """The state machine. It receives membership events, as the built-in features do."""

    def __init__(self, context: FeatureContext) -> None:
        self.events = {MemberChanged: lambda pool, event: self._on_member(event)}
        self.last: deque[str] = deque(maxlen=KEPT_MAX)

    def _on_member(self, event: MemberChanged) -> None:
        if event.change == "joined":
            self.last.append(event.member.id)


class Board:
    """The async API: `node.feature("arrivals").last()`."""

    def __init__(self, arrivals: Arrivals, access: FeatureAccess) -> None:
        self._arrivals = arrivals
        access.serve("mpreg.arrivals", self._answer)

    def last(self) -> list[str]:
        """The newest members, the last one at the end."""
        return list(self._arrivals.last)

    async def _answer(self, request: Request) -> list[str]:
        return self.last()


@hookimpl
def mpreg_features() -> list[FeatureSpec[Arrivals]]:
    """The feature `arrivals`."""
    return [FeatureSpec(name="arrivals", summary="Tracks the members that joined last.", create=Arrivals, api=Board)]
