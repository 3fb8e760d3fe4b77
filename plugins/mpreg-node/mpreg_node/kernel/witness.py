"""Finds out that an engine's journal has lost records, before the engine votes as if it had them.

The node's own files show most damage (`storage/watermark.py`), but not an older copy of the whole directory. So its
peers are witnesses. An engine numbers its records across restarts; the last durable one is its *position*.

1. A voter shows its position in each stream frame of its engine, and reports it to the other voters once a second.
2. Each member keeps the highest position of each voter. Voters write these to a journal.
3. After a restart, the engine gets no message until the other voters have said which position they saw. Those that do
   not answer are awaited for `GRACE_ROUNDS` after the first sign of any peer.
4. If one saw more than the journal has, the engine is told (`on_loss`). It then does not vote until it has caught up.

Waiting for all voters without a limit would stop a pool of three whenever one is dead and another restarts.
"""

from typing import Annotated

from msgspec import Meta, Struct, msgpack

from mpreg_core.contracts.events import JournalDamaged
from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_core.toolbox import first_position
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.feature import Channel, OnFrame
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.strategy_runner import POSITION_MAX, StrategyRunner
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import WITNESS_CHANNEL

JOURNAL = "witness"
WITNESS = Channel(WITNESS_CHANNEL, ("consensus",))

QUERY_NS = 500 * NS_PER_MS
GRACE_ROUNDS = 4
"""Queries that a silent witness gets before the engine votes. A count, so that a pause does not end the wait."""

DESIRED_MAX = 16
"""Desired voters that are queried beside the engine's own. An old journal may name only voters that are gone."""

REPORT_NS = NS_PER_S
SAVE_NS = 200 * NS_PER_MS
"""Minimum intervals between two reports of a position, and between two writes of the positions of others."""

SETTLE_NS = 20 * NS_PER_MS
"""Delay of both after a change, so that they do not compete with the write that caused it."""

RECORDS_MAX = 256
"""Records of `JOURNAL` between two checkpoints."""

SHOWN_NS = 60 * NS_PER_S
"""Minimum time for which a loss is reported. A voter usually catches up before an operator looks."""

MEMBERS_KNOWN_NS = 60 * NS_PER_S
"""Time after a start from which the node knows its pools and their members."""

Position = Annotated[int, Meta(ge=0, le=POSITION_MAX)]


class PositionQuery(Struct, frozen=True, array_like=True, tag=1):
    """Asks for the highest position that the receiver has seen of the sender's `journal`. `run` is echoed."""

    journal: str
    run: int


class PositionAnswer(Struct, frozen=True, array_like=True, tag=2):
    """Response to `PositionQuery`. `position` is 0 if the sender has seen none. `first` is the lowest that it knows."""

    journal: str
    run: int
    position: Position
    first: Position = 0


class PositionReport(Struct, frozen=True, array_like=True, tag=3):
    """The position of the sender's `journal`."""

    journal: str
    position: Position


_positions = msgpack.Decoder(dict[str, dict[NodeId, Position]])


class Check:
    """The check of one engine's journal, whose position was `found` at the start.

    An engine with records waits until it `is_done`. One that `was_empty` has its own rules for when it may vote.
    """

    def __init__(self, engine: StrategyRunner) -> None:
        self.engine = engine
        self.found = engine.position
        self.was_empty = engine.held is None
        self.is_done = False
        self.asked: set[NodeId] = set()
        self.answered: set[NodeId] = set()
        self.rounds = self.query_ns = self.reported = self.report_ns = 0

    def proves_loss(self, answer: PositionAnswer) -> bool:
        """True if a witness has seen a position that the journal lacked at the start, and this run has not shown."""
        engine = self.engine
        last_shown = engine.position if engine.shown_from else 0
        return answer.position > max(self.found, last_shown) or self.found < answer.first < engine.shown_from


class Witness(Timer):
    """Checks this node's engines against their peers, and is a witness for those.

    `_seen` is journal -> member -> position. `_losses` is journal -> what it lost, and when that was noticed.
    """

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._journal = state.journal(JOURNAL)
        records = self._journal.take()
        try:
            self._seen = _positions.decode(records[-1]) if records else {}
        except DECODE_ERRORS as error:  # the voters report their positions again
            self._seen = {}
            state.losses[JOURNAL] = f"its record {len(records) - 1} cannot be decoded ({error})"
        self._saved, self._records, self._save_ns = self._copy(), len(records), 0
        self._checks: dict[str, Check] = {}
        self._losses: dict[str, tuple[str, int]] = {}
        self._started_ns = 0
        self.frames: dict[type[Struct], OnFrame] = {
            PositionQuery: self._on_query,
            PositionAnswer: lambda source, _, answer: self._on_answer(source, answer),
            PositionReport: lambda source, _, report: self._on_report(source, report),
        }

    def start(self) -> None:
        """Note the losses that the node's own files have shown."""
        self._started_ns = self._state.now_ns
        for name, evidence in self._state.losses.items():
            self._note_loss(name, evidence)

    def problems(self, now_ns: int) -> list[str]:
        """Describe the recent losses, and those from which an engine has not recovered."""
        state = self._state
        behind = {stack.consensus.journal.name for stack in state.deciding.values() if state.id in stack.forgetful()}
        return [
            f"the journal {name} has lost acknowledged records: {what}"
            + ("; this node does not vote there until it has caught up" if name in behind else "")
            for name, (what, at_ns) in sorted(self._losses.items())
            if name in behind or now_ns - at_ns < SHOWN_NS
        ]

    # inputs

    def on_engine(self, stack: PoolStack) -> None:
        """An engine has started, or a position has changed."""
        engine, name = stack.consensus, stack.consensus.journal.name
        if stack.is_left or not engine.is_numbered:
            return
        if (check := self._checks.get(name)) is not None and check.engine is engine:
            allowed_ns = min(self._save_ns, check.report_ns) if check.is_done else 0  # the next save or report
            self.due_ns = min(self.due_ns, max(self._state.now_ns + SETTLE_NS, allowed_ns))
            return
        check = self._checks[name] = Check(engine)
        if not check.was_empty and not check.found:  # its format has no positions, so neither may those of the peers
            self._seen.pop(name, None)
        engine.seen = self._seen.setdefault(name, {})
        engine.first_seen = dict(engine.seen)
        if self._state.losses.pop(name, ""):
            self._tell(check, 0)
        self.due_ns = self._state.now_ns

    def on_member(self, stack: PoolStack) -> None:
        """A member has come or gone: it may be a witness."""
        check = self._checks.get(stack.consensus.journal.name)
        if check is not None and not (check.is_done or check.was_empty):
            self.due_ns = min(self.due_ns, self._state.now_ns)
        elif check is not None and check.engine.shown_from:
            self.due_ns = min(self.due_ns, self._state.now_ns + SETTLE_NS)

    def _on_query(self, source: NodeId, endpoint: Endpoint, query: PositionQuery) -> None:
        check, position = self._checks.get(query.journal), self._seen.get(query.journal, {}).get(source, 0)
        first = position if check is None else check.engine.first_seen.get(source, 0)
        answer = PositionAnswer(query.journal, query.run, position, first)
        self._state.send((endpoint,), WITNESS_CHANNEL, "consensus", answer)
        if check is not None and check.engine.shown_from:
            check.reported = 0  # the sender may have lost what it saw
            self.due_ns = min(self.due_ns, self._state.now_ns + REPORT_NS)

    def _on_report(self, source: NodeId, report: PositionReport) -> None:
        if (check := self._checks.get(report.journal)) is not None:
            check.engine.witness(source, report.position)

    def _on_answer(self, source: NodeId, answer: PositionAnswer) -> None:
        state, check = self._state, self._checks.get(answer.journal)
        if check is None or answer.run != state.settings.started_ms or source not in check.asked - check.answered:
            return
        check.answered.add(source)
        self.due_ns = min(self.due_ns, state.now_ns)
        engine = check.engine
        if not check.proves_loss(answer):
            return
        what = "it was empty at the start" if check.was_empty else "it is shorter, or an older copy"
        self._note_loss(answer.journal, f"{what}, and {source} has seen later ones")
        is_handled = check.was_empty and engine.follows is None and answer.position <= engine.position
        if not is_handled:  # an engine that starts empty trusts its clock, or the engine that it follows
            self._tell(check, answer.position)

    def on_deadline(self) -> None:
        """Query the witnesses, report this node's positions, and save those of the others."""
        self.due_ns, is_voter = NEVER_NS, False
        for stack in self._state.deciding.values():
            check = self._checks.get(stack.consensus.journal.name)
            if check is not None and not check.engine.stopped and self._state.settings.durable:
                check.engine.has_news = False
                self._advance(stack, check)
                is_voter |= check.engine.shown_from > 0
        if is_voter:
            self._save()

    def clean(self) -> None:
        """Forget the engines that no longer run here, and the members that their pools have forgotten."""
        state = self._state
        stacks = {stack.consensus.journal.name: stack for stack in state.deciding.values()}
        self._checks = {name: check for name, check in self._checks.items() if name in stacks}
        if state.now_ns - self._started_ns < MEMBERS_KNOWN_NS:
            return
        self._seen = {name: seen for name, seen in self._seen.items() if name in stacks}
        for name, check in self._checks.items():
            known = {*stacks[name].counted(), *(entry.member.id for entry in stacks[name].table)}
            check.asked &= known
            check.answered &= known
            for node in check.engine.seen.keys() - known:
                del check.engine.seen[node]
                check.engine.first_seen.pop(node, None)
        if self._saved:
            self._save()

    # steps

    def _tell(self, check: Check, position: int) -> None:
        """Report a loss to its engine, once: it resumes above any position that other witnesses may have seen."""
        check.found = max(position, first_position(self._state.wall_ms))
        check.engine.call("on_loss", check.found)

    def _note_loss(self, name: str, evidence: str) -> None:
        if name not in self._losses:
            self._losses[name] = evidence, self._state.now_ns
            self._state.emit(None, JournalDamaged(name, evidence))

    def _advance(self, stack: PoolStack, check: Check) -> None:
        state, engine, voters = self._state, check.engine, stack.counted()
        if state.id not in voters and engine.held is None:
            return
        members = {node: stack.table.member(node) for node in (*voters, *stack.voters.ids[:DESIRED_MAX])}
        silent = {
            node: member
            for node, member in members.items()
            if node != state.id and node not in check.answered and (member is None or member.status != "left")
            if node in voters or (member is not None and member.status != "failed" and not check.was_empty)
        }
        self._query(check, silent)
        if not check.is_done and (not silent or check.rounds > GRACE_ROUNDS):
            check.is_done = True
            engine.release()
        engine.show_position_if_voter()
        if engine.shown_from and state.id in voters:
            self._report(check, [members[node] for node in voters if node != state.id])

    def _query(self, check: Check, silent: dict[NodeId, Member | None]) -> None:
        """Query new witnesses at once, and the others each `QUERY_NS`. After the check, only those that are alive."""
        state = self._state
        to = {node: it for node, it in silent.items() if it is not None and (not check.is_done or it.status == "alive")}
        if not (to if check.is_done else silent):
            return
        if state.now_ns >= check.query_ns:
            check.query_ns = state.now_ns + QUERY_NS
            check.rounds += bool(check.answered or check.engine.held or check.was_empty)
        else:
            to = {node: member for node, member in to.items() if node not in check.asked}
        check.asked.update(to)
        query = PositionQuery(check.engine.journal.name, state.settings.started_ms)
        state.send([member.address for member in to.values()], WITNESS_CHANNEL, "consensus", query)
        self.due_ns = min(self.due_ns, check.query_ns)

    def _report(self, check: Check, voters: list[Member | None]) -> None:
        state, engine = self._state, check.engine
        if engine.position == check.reported:
            return
        if state.now_ns < check.report_ns:
            self.due_ns = min(self.due_ns, check.report_ns)
            return
        check.reported, check.report_ns = engine.position, state.now_ns + REPORT_NS
        to = [it.address for it in voters if it is not None and it.status in ("alive", "suspect")]
        state.send(to, WITNESS_CHANNEL, "consensus", PositionReport(engine.journal.name, engine.position))

    def _copy(self) -> dict[str, dict[NodeId, int]]:
        return {name: dict(seen) for name, seen in self._seen.items() if seen}

    def _save(self) -> None:
        now_ns, seen = self._state.now_ns, self._copy()
        if seen == self._saved:
            return
        if now_ns < self._save_ns:
            self.due_ns = min(self.due_ns, self._save_ns)
            return
        is_checkpoint = self._records >= RECORDS_MAX or self._journal.wants_all
        self._journal.append(msgpack.encode(seen), checkpoint=is_checkpoint)
        self._saved, self._save_ns = seen, now_ns + SAVE_NS
        self._records = 1 if is_checkpoint else self._records + 1
