"""Lines of programs that wait until a key is gone, and then create it in their turn. Locks are made of this.

One hub of the pool that decides keeps the line of a key: the one that made the last decision about it. So nobody races
for a key that is free. If the holder gives the key back, the same decision gives it to the next program in the line.

A line is in memory alone. If its hub fails, the programs ask another one, and wait there in a new order. The engine
sees to it that no two programs have the key: each decision here counts only as the very next one (`Proposal.after`).
"""

from functools import partial
from typing import NamedTuple

from msgspec import Struct, structs

from mpreg_core import (
    NS_PER_S,
    ExistsError,
    Json,
    MpregError,
    NoQuorumError,
    OverloadedError,
    PoolId,
    Scope,
    StateChanged,
    UnavailableError,
)
from mpreg_node import FeatureContext
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.locks.leases import Leases
from mpreg_node.features.spec import Answer
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.timers import TimerQueue

WAITING_MAX = 5_000
"""Programs that wait for keys at one node."""

TRY_NS = 2 * NS_PER_S
"""How long a decision may take."""

SOON_NS = NS_PER_S // 2
"""Whoever asks while a decision about the key is under way waits at least so long for its end."""

KEEP_NS = NS_PER_S
"""Whoever asks again after so long has its old place in the line."""


class Place(NamedTuple):
    """One program in a line. `answer` is None while it has not asked again.

    `given` is the index of the decision that gave it the key meanwhile, else 0.
    """

    value: Json
    lease: Lease | None
    answer: Answer | None
    given: int = 0


class Lines:
    """The lines that this node keeps. The text of its value names a program, so no two may write the same value."""

    def __init__(self, context: FeatureContext, leases: Leases) -> None:
        self._state = context.state
        self._replication = context.replication
        self._decisions = context.decisions
        self._leases = leases
        self._lines: dict[FullKey, dict[bytes, Place]] = {}
        self._deciding: set[FullKey] = set()
        self.overdue: TimerQueue[tuple[FullKey, bytes]] = TimerQueue(self.on_deadline)
        self._waiting = 0
        context.decisions.hand_on = self.hand_on

    def take(self, answer: Answer, scope: Scope, key: str, value: Json, lease: Lease | None, timeout_ns: int) -> None:
        """Create a key as soon as it is this program's turn. `answer` gets `DecisionMade` or an error.

        If the program has the key already, its lease begins anew: perhaps an earlier answer was lost. Raises as
        `Decisions.propose`.
        """
        full, text = self._replication.scopes.full(scope, key), encode_value(value)
        held = self._replication.store.state(full)
        if isinstance(held, Decision) and held.text == text:
            self._drop(full, text)
            self._leases.renew(answer, scope, key, held.index)
            return
        before = self._lines.get(full, {}).get(text)
        if before is not None:  # this node may have missed that the key is gone
            self._decisions.read(lambda _: None, scope, timeout_ns)
            if before.answer is not None:
                before.answer(UnavailableError("the program asked again", where=key))
        elif self._waiting >= WAITING_MAX:
            message = f"{WAITING_MAX} programs wait for keys at this node already"
            raise OverloadedError(message, where=self._state.id)
        else:
            self._waiting += 1
        self._lines.setdefault(full, {})[text] = Place(value, lease, answer)
        self.overdue.set((full, text), self._state.now_ns + timeout_ns)
        self._next(full)
        if timeout_ns < SOON_NS and full in self._deciding:
            self.overdue.set((full, text), self._state.now_ns + SOON_NS)

    def leave(self, answer: Answer, scope: Scope, key: str, value: Json) -> None:
        """Whoever was to get `answer` waits no longer. If the program has asked again meanwhile, it keeps its place."""
        full, text = self._replication.scopes.full(scope, key), encode_value(value)
        place = self._lines.get(full, {}).get(text)
        if place is not None and place.answer is answer:
            self._drop(full, text)

    def hand_on(self, answer: Answer, full: FullKey, timeout_ns: int) -> bool:
        """Give a key to the next program in the line, instead of removing it. False if there is none."""
        return full not in self._deciding and self._give(full, answer, timeout_ns)

    def on_deadline(self) -> None:
        """Tell whoever waited long enough; forget whoever did not ask again."""
        for full, text in self.overdue.pop_due(self._state.now_ns):
            place = self._lines[full][text]
            if place.answer is None:
                self._drop(full, text)
                self._pass_over(full, place.given)
                continue
            self._lines[full][text] = place._replace(answer=None)
            self.overdue.set((full, text), self._state.now_ns + KEEP_NS)
            place.answer(self._why(full))

    def waiting(self, pool: PoolId, scope: Scope) -> dict[str, list[Json]]:
        """Who waits here for the keys of a scope: their values, in their order."""
        return {
            full.key: [place.value for place in line.values()]
            for full, line in self._lines.items()
            if (full.pool, full.scope) == (pool, scope)
        }

    # steps

    def _why(self, full: FullKey) -> MpregError:
        """What keeps a program from a key."""
        entry = self._replication.store.entry(full)
        if entry is None:
            return NoQuorumError("the key is free, but the pool has not decided in time who gets it", where=full.key)
        holder = entry.value.get("holder") if isinstance(entry.value, dict) else None
        return ExistsError(f"{holder or 'another program'} holds it", where=full.key)

    def on_changed(self, _: PoolStack | None, event: StateChanged) -> None:
        if self._lines:
            for full in self._replication.scopes.everywhere(event.key):
                if full.scope == event.scope:
                    self._next(full) if event.deleted else self._dismiss(full)

    def _dismiss(self, full: FullKey) -> None:
        """If another hub gave the key to somebody, it keeps the line: whoever asks again gets there."""
        if full in self._lines and full not in self._deciding and self._decisions.decider(full) != self._state.id:
            for text, place in list(self._lines[full].items()):
                if place.answer is not None:
                    self._drop(full, text)
                    place.answer(self._why(full))

    def _next(self, full: FullKey) -> None:
        """If the key is free, the first program in the line gets it."""
        if full in self._lines and full not in self._deciding and self._replication.store.entry(full) is None:
            try:
                self._give(full, lambda _: None, TRY_NS)
            except MpregError as error:
                for text, place in list(self._lines[full].items()):
                    self._drop(full, text)
                    if place.answer is not None:
                        place.answer(error)

    def _give(self, full: FullKey, answer: Answer, timeout_ns: int) -> bool:
        """Propose that the first program that waits has the key. False if there is none."""
        for text, place in self._lines.get(full, {}).items():
            if place.answer is not None:
                ttl_ms = place.lease.ttl_ms if place.lease is not None else 0
                lease = place.lease and structs.replace(place.lease, expires_ms=self._state.wall_ms + ttl_ms)
                given = partial(self._given, full, text, answer)
                self._decisions.propose(
                    given, full.scope, full.key, place.value, timeout_ns, exactly_next=True, lease=lease
                )
                self._deciding.add(full)
                return True
        return False

    def _given(self, full: FullKey, text: bytes, answer: Answer, outcome: Struct | MpregError) -> None:
        """The decision is made, or not. `answer` is that of the program that gave the key back."""
        self._deciding.discard(full)
        place = self._lines.get(full, {}).get(text)
        made = outcome if isinstance(outcome, DecisionMade) else None
        if made is not None and made.overtaken:
            pass  # the program keeps its place
        elif place is not None and place.answer is not None:
            self._drop(full, text)
            place.answer(outcome)
        elif made is not None and made.applied:
            if place is not None:  # it may ask again in a moment
                self._lines[full][text] = place._replace(given=made.decided.index)
            else:
                self._pass_over(full, made.decided.index)
        answer(outcome)
        self._next(full)
        self._dismiss(full)

    def _pass_over(self, full: FullKey, index: int) -> None:
        """No program was told of decision `index`, which gave it the key. If it is the last one, nobody has the key."""
        held = self._replication.store.state(full)
        if not isinstance(held, Decision) or held.newest != index:
            return
        try:
            self._decisions.remove(lambda _: None, full.scope, full.key, TRY_NS)
        except MpregError:
            self._state.count("mpreg_state_refused_total", code="not_given_back")  # it ends with its lease

    def _drop(self, full: FullKey, text: bytes) -> None:
        line = self._lines.get(full, {})
        if line.pop(text, None) is not None:
            self._waiting -= 1
            self.overdue.cancel((full, text))
            if not line:
                del self._lines[full]
