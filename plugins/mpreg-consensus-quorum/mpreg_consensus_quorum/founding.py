"""When a member may found the first list of voters: when it is the first of them by name, and no other knows of one."""

from mpreg_consensus_quorum.desk import Desk
from mpreg_consensus_quorum.messages import NO_STAMP, Seats
from mpreg_consensus_quorum.wishes import Wishes
from mpreg_consensus_quorum.witnesses import Witnesses
from mpreg_core import NS_PER_MS, NS_PER_S

ASK_NS = 500 * NS_PER_MS
"""Between two questions of a node that knows no voters; the first comes so long after the members are known."""

ALONE_NS = 5 * NS_PER_MS
"""The same with the option `starts_alone`, while no other member is known."""

PATIENCE_NS = 4 * NS_PER_S
"""How long all members are waited for; then it does when most have answered."""


class Founding:
    """Asks around while this node knows no voters. If the pool had an engine before this one, there are some."""

    def __init__(self, desk: Desk, wishes: Wishes, witnesses: Witnesses, *, is_first: bool) -> None:
        self._desk = desk
        self._wishes = wishes
        self._witnesses = witnesses
        self._is_first = is_first
        self._begun_ns: int | None = None

    def begin(self, now_ns: int) -> None:
        """The members are known, or others."""
        self._begun_ns = now_ns if self._begun_ns is None else self._begun_ns
        if ("found", "") not in self._desk.timers:
            is_alone = self._desk.starts_alone and len(self._wishes.ids) == 1
            self._desk.timers.set(("found", ""), now_ns + (ALONE_NS if is_alone else ASK_NS))

    def is_due(self, now_ns: int) -> bool:
        """True if this node is to found now; else all who are present are asked once more."""
        desk, witnesses = self._desk, self._witnesses
        if not witnesses.is_new or self._begun_ns is None:
            return False
        present = self._wishes.here()
        missing = [node for node in present if node != desk.me and not witnesses.knows_nothing(node)]
        witnesses.is_late = now_ns - self._begun_ns >= PATIENCE_NS
        is_enough = not missing or (witnesses.is_late and 2 * (len(present) - len(missing)) > len(self._wishes.ids))
        if self._is_first and present[:1] == [desk.me] and is_enough and desk.electorate.stamp == NO_STAMP:
            return True
        desk.timers.set(("found", ""), now_ns + ASK_NS)
        desk.out.send(present, Seats(desk.electorate.stamp, desk.boot, asks=True))
        return False
