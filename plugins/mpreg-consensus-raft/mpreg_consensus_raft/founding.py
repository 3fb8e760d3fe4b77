"""Where a log comes from: the first member of a new pool founds it, once it knows that no other member has one.

All others take over the log that they are sent. Two logs that were founded apart, by members that did not know each
other, do not mix: the younger gives way, with all that was decided in it (docs/explanation/raft.md).
"""

from collections.abc import Sequence

from mpreg_consensus_raft.applied import Kept, State
from mpreg_consensus_raft.desk import NEVER_NS, Desk
from mpreg_consensus_raft.messages import Cluster, Config, Entry, Here, WhoIsThere
from mpreg_core import NS_PER_MS, NS_PER_S, Closed, Decided, NodeId
from mpreg_toolbox import proposal_of

ASK_NS = 500 * NS_PER_MS
"""Between two questions; the first comes this long after the voters are known, so that a pool has time to form."""

PATIENCE_NS = 4 * NS_PER_S
"""How long all are waited for; then it does when most have answered."""


class Founding:
    """Asks around, and founds. If the pool had an engine before this one, others have the log, so nobody founds one."""

    def __init__(self, desk: Desk, created_ns: int, *, is_first: bool) -> None:
        self._desk = desk
        self._is_first = is_first
        self._created_ns = created_ns
        self._begun_ns: int | None = None
        self._empty: set[NodeId] = set()

    def on_voters(self, now_ns: int) -> None:
        """The voters are known, or others."""
        if self._desk.cluster is None and self._is_first:
            self._begun_ns = now_ns if self._begun_ns is None else self._begun_ns
            self._desk.timers.setdefault("found", now_ns + ASK_NS)

    def on_here(self, sender: NodeId, here: Here) -> None:
        """What another member has."""
        if here.cluster is None:
            self._empty.add(sender)
        else:
            self._empty.discard(sender)

    def on_timer(self, now_ns: int) -> bool:
        """Ask, or found: True if this node did."""
        desk = self._desk
        assert desk.cluster is None
        assert self._begun_ns is not None
        desk.wait("found", now_ns + ASK_NS)
        wall_ms = self.wall_ms(now_ns)
        voters = [node for node in desk.desired if node not in desk.gone]
        if not voters or min(voters) != desk.me:
            return False
        others = [node for node in voters if node != desk.me]
        missing = [node for node in others if node not in self._empty]
        is_late = now_ns - self._begun_ns >= PATIENCE_NS
        if missing and not (is_late and 2 * (len(others) - len(missing) + 1) > len(desk.desired)):
            for node in others:
                desk.send(node, WhoIsThere(wall_ms))
            return False
        desk.timers.pop("found", None)
        desk.set_cluster(Cluster(wall_ms, desk.me))
        desk.set_term(1)
        desk.append((Entry(1, config=Config(self._first_voters())),))
        return True

    def follow(self, closed: Closed, decided: Sequence[Decided]) -> None:
        """Begin as all members do after the pool's last engine: with its decisions as a snapshot. Nobody leads yet."""
        desk, config = self._desk, Config(closed.voters)
        desk.set_cluster(Cluster(closed.number, closed.voters[0]))
        kept = tuple(Kept(each.index, proposal_of(each)) for each in decided)
        desk.log.reset(1, 0, config)
        desk.applied.restore(State(1, 0, config, kept, tuple(each.proposal for each in decided)))
        desk.commit = 1
        desk.is_new = closed.forgot
        desk.checkpoint()
        if not closed.forgot:
            desk.leader_heard_ns = NEVER_NS

    def wall_ms(self, now_ns: int) -> int:
        """The wall clock, as in `Cluster`."""
        return self._desk.boot + (now_ns - self._created_ns) // NS_PER_MS

    def found_again(self) -> bool:
        """Go on alone with this log, which is older than itself from now on. False if there is none."""
        desk = self._desk
        if desk.cluster is None or desk.config is None:
            return False
        desk.set_cluster(Cluster(max(0, desk.cluster.founded_ms - 1), desk.me))
        desk.caught_up()
        desk.append((Entry(desk.term + 1, config=Config((desk.me,))),))
        return True

    def _first_voters(self) -> tuple[NodeId, ...]:
        desk = self._desk
        others = sorted(node for node in desk.desired if node != desk.me)
        others.sort(key=lambda node: node in desk.gone)
        return tuple(sorted([desk.me, *others[: desk.options.voters_max - 1]]))
