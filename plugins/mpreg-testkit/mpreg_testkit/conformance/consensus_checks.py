"""Checks of consensus engines. Safety: a decision is final everywhere, and a minority decides nothing. Liveness: they
decide again when the faults end.
"""

from collections.abc import Iterator, Sequence

from mpreg_core import Decided, MpregError, NodeId
from mpreg_testkit.conformance.report import NotConformingError
from mpreg_testkit.conformance.subject import Pool, Subject, most_of
from mpreg_testkit.sim.outsides import OUTSIDE

NODES = 5
TIMEOUT_S = 5.0
SLACK_S = 1.0
"""Grace period after a proposal's timeout, within which the engine must report its outcome."""


def proposals_are_decided(subject: Subject) -> None:
    """In a healthy pool, a proposal is committed, and every member learns of it."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed, loss=0.02)
        pool.world.run(5)
        token = pool.propose("n02", "decided", "value")
        pool.expect(lambda p=pool, t=token: p.outcome("n02", t) is not None, TIMEOUT_S + SLACK_S, "an answer")  # type: ignore[misc]
        _committed(pool, "n02", token)
        pool.expect(lambda p=pool: set(p.values("decided").values()) == {"value"}, 20, "the value at every member")  # type: ignore[misc]


def one_truth(subject: Subject) -> None:
    """If proposals conflict, all members see the same ones committed, in the same order."""
    for seed in _seeds(subject):
        pool = subject.pool(NODES, seed, loss=0.05)
        pool.world.run(5)
        for number, node in enumerate(pool.ids):
            pool.propose(node, "truth", f"{node}-{number}")
            pool.world.run(0.002 * seed)
        pool.world.run(TIMEOUT_S + SLACK_S + 20)
        _agree(pool)
        if len(set(pool.values("truth").values())) != 1:
            raise NotConformingError("one value at every member", f"{pool.values('truth')}", seed)


def crashes_change_nothing(subject: Subject) -> None:
    """If members crash and restart with their journals, no commit is lost."""
    for seed in _seeds(subject):
        pool = subject.pool(NODES, seed, loss=0.02)
        pool.world.run(5)
        committed: dict[str, str] = {}
        for round_ in range(4):
            victim, proposer = pool.ids[(seed + round_) % NODES], pool.ids[(seed + round_ + 2) % NODES]
            token = pool.propose(proposer, f"crash{round_}", f"v{round_}")
            pool.world.run(0.001 * ((seed * 7 + round_) % 10))
            _keep(pool)
            pool.world.crash(victim)
            pool.world.run(TIMEOUT_S + SLACK_S)
            outcome = pool.outcome(proposer, token)
            if isinstance(outcome, Decided) and outcome.status == "committed":
                committed[f"crash{round_}"] = f"v{round_}"
            pool.world.start(victim)
            pool.world.run(10)
        pool.world.run(20)
        _agree(pool)
        for key, value in committed.items():
            if set(pool.values(key).values()) != {value}:
                raise NotConformingError(f"the committed {key} = {value} everywhere", f"{pool.values(key)}", seed)


def a_minority_decides_nothing(subject: Subject) -> None:
    """A partitioned minority commits nothing, and reports that in time. The majority continues.

    An external engine is on the majority's side.
    """
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.world.run(5)
        most = most_of(pool.ids)
        few = [node for node in pool.ids if node not in most]
        pool.world.network.partition((*most, OUTSIDE))
        lonely, served = pool.propose(few[0], "few", 1), pool.propose(most[1], "most", 2)
        pool.world.run(TIMEOUT_S + SLACK_S)
        if pool.outcome(few[0], lonely) is None:
            raise NotConformingError(f"an answer {SLACK_S:g} s after the timeout", "none", seed)
        _not_committed(pool, few[0], lonely)
        _committed(pool, most[1], served)
        pool.world.run(60)  # long enough for the minority to declare the others failed
        again = pool.propose(few[0], "few", 3)
        pool.world.run(TIMEOUT_S + SLACK_S)
        _not_committed(pool, few[0], again)
        pool.world.network.heal()
        pool.expect(pool.is_whole, 120, "the pool to recover")
        last = pool.propose(few[0], "after", 4)
        pool.world.run(TIMEOUT_S + SLACK_S)
        _committed(pool, few[0], last)
        _agree(pool)


def a_restart_of_all_forgets_nothing(subject: Subject) -> None:
    """If all members crash together and restart with their journals, all commits survive, and new ones succeed."""
    pool = subject.pool(NODES, subject.seeds[0])
    pool.world.run(5)
    token = pool.propose("n01", "restart", "before")
    pool.world.run(TIMEOUT_S)
    _committed(pool, "n01", token)
    _keep(pool)
    for node in pool.ids:
        pool.world.crash(node)
    pool.world.run(1)
    for node in pool.ids:
        pool.world.start(node)
    pool.expect(pool.is_whole, 60, "the pool to recover")
    pool.world.run(5)
    token = pool.propose("n02", "other", "after")
    pool.world.run(TIMEOUT_S + SLACK_S)
    _committed(pool, "n02", token)
    pool.world.run(10)
    if set(pool.values("restart").values()) != {"before"}:
        raise NotConformingError("what was committed before the restart", f"{pool.values('restart')}", pool.seed)
    _agree(pool)


def a_new_beginning_is_later(subject: Subject) -> None:
    """If all members restart without their journals, the next commit of a key still has a higher index."""
    pool = subject.pool(NODES, subject.seeds[0])
    pool.world.run(5)
    for value in range(3):
        before = _committed(pool, "n01", pool.propose("n01", "anew", value))
    for node in pool.ids:
        pool.world.crash(node)
    pool.world.run(1)
    for node in pool.ids:
        pool.world.replace(node)
    pool.expect(pool.is_whole, 60, "the pool to recover")
    pool.world.run(5)
    after = _committed(pool, "n02", pool.propose("n02", "anew", "later"))
    if after.index <= before.index:
        raise NotConformingError(
            f"an index above {before.index}, that of the decision before", f"{after.index}", pool.seed
        )


def decisions_are_ordered(subject: Subject) -> None:
    """A later commit of a key has a higher index, and the same index at every member."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed, loss=0.02)
        pool.world.run(5)
        last = 0
        for number, node in enumerate(pool.ids):
            pool.propose(node, f"other-{number}", number)
            token = pool.propose(node, "ordered", number)
            made = _committed(pool, node, token)
            if made.index <= last:
                raise NotConformingError(f"an index above {last}, that of the decision before", f"{made.index}", seed)
            last = made.index
            pool.expect(lambda p=pool, n=number: set(p.values("ordered").values()) == {n}, 20, "it at every member")  # type: ignore[misc]
        _agree(pool)


def compare_and_set(subject: Subject) -> None:
    """Of several compare-and-swap proposals on one version, one is committed. Other keys do not interfere."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed, loss=0.02)
        pool.world.run(5)
        for number in range(4):
            for node in pool.ids[2:]:
                pool.propose(node, f"noise-{node}", number)
            token = pool.propose("n01", "counted", number, exactly_next=True)
            _committed(pool, "n01", token)
        pool.expect(lambda p=pool: set(p.values("counted").values()) == {3}, 20, "the last value at every member")  # type: ignore[misc]
        tokens = {node: pool.propose(node, "counted", node, exactly_next=True) for node in pool.ids}
        pool.world.run(TIMEOUT_S + SLACK_S + 5)
        ends = {node: pool.outcome(node, token) for node, token in tokens.items()}
        words = {node: _words(end) for node, end in ends.items()}
        winners = [node for node, word in words.items() if word == "committed"]
        if len(winners) != 1 or set(words.values()) != {"committed", "rejected"}:
            raise NotConformingError("one of five competing proposals committed, the others rejected", f"{words}", seed)
        if not all(isinstance(end, Decided) and end.index for end in ends.values()):
            raise NotConformingError("a rejected proposal to have the index of the key's newest decision", "0", seed)
        if set(pool.values("counted").values()) != set(winners):
            raise NotConformingError("the winner's value at every member", f"{pool.values('counted')}", seed)


def reads_are_fresh(subject: Subject) -> None:
    """A linearizable read sees every earlier commit, or it fails."""
    for seed in subject.seeds:
        pool = subject.pool(NODES, seed)
        pool.world.run(5)
        for value in range(3):
            pool.world.network.partition([OUTSIDE, *(node for node in pool.ids if node != "n04")])
            _committed(pool, "n01", pool.propose("n01", "fresh", value))
            if pool.read("n04", TIMEOUT_S):
                raise NotConformingError("no read without a quorum", "n04 may read, though it is partitioned", seed)
            pool.world.network.heal()
            pool.expect(lambda p=pool: p.read("n04", TIMEOUT_S), 60, "a read at n04 after the network healed")  # type: ignore[misc]
            if pool.values("fresh")["n04"] != value:
                raise NotConformingError(f"n04 to read {value}", f"{pool.values('fresh')['n04']}", seed)


def a_time_out_is_told(subject: Subject) -> None:
    """Without a quorum, a proposal ends as `timeout`, in time. If it is committed later, all members see it once."""
    for seed in _seeds(subject):
        pool = subject.pool(NODES, seed)
        pool.world.run(5)
        token = pool.propose("n04", "late", 1)
        pool.world.run(0.001 * seed)  # some of its messages are out
        pool.world.network.partition([OUTSIDE, *(node for node in pool.ids if node != "n04")])
        pool.world.run(TIMEOUT_S + SLACK_S)
        outcome = pool.outcome("n04", token)
        if not isinstance(outcome, Decided):
            raise NotConformingError(f"an answer of the engine {SLACK_S:g} s after the timeout", "none", seed)
        pool.world.network.heal()
        pool.expect(pool.is_whole, 120, "the pool to recover")
        pool.world.run(20)
        ends = {node: [event.status for event in events] for node, events in _ends(pool, outcome.proposal).items()}
        for node, seen in ends.items():
            final = seen[1:] if seen[:1] == ["timeout"] else seen
            if len(final) > 1 or "timeout" in final:
                raise NotConformingError(
                    "one outcome per proposal, perhaps after a `timeout`", f"at {node} {seen}", seed
                )
        committed = [node for node, seen in ends.items() if "committed" in seen]
        if committed and len(committed) != NODES:
            raise NotConformingError("a commit at one member to hold at every member", f"{ends}", seed)


def _seeds(subject: Subject) -> Sequence[int]:
    return range(1, 21) if subject.deep else (*subject.seeds, 3, 4, 5)


def _keep(pool: Pool) -> None:
    """A crash discards a node's events, so copy them to the pool first."""
    for node in pool.ids:
        _history(pool).setdefault(node, []).extend(
            each.event for each in pool.world.nodes[node].events if isinstance(each.event, Decided)
        )
        pool.world.nodes[node].events.clear()


def _history(pool: Pool) -> dict[NodeId, list[Decided]]:
    history: dict[NodeId, list[Decided]] = pool.__dict__.setdefault("_decided", {})
    return history


def _decisions(pool: Pool) -> Iterator[tuple[NodeId, Decided]]:
    _keep(pool)
    for node, events in _history(pool).items():
        for event in events:
            if event.status == "committed":
                yield node, event


def _ends(pool: Pool, proposal: str) -> dict[NodeId, list[Decided]]:
    """Return the outcomes that each member reported for a proposal, in order."""
    _keep(pool)
    return {node: [event for event in events if event.proposal == proposal] for node, events in _history(pool).items()}


def _agree(pool: Pool) -> None:
    """One value per key and index, one fate per proposal."""
    by_place: dict[tuple[str, int], tuple[str, bytes]] = {}
    by_id: dict[str, bytes] = {}
    for node, made in _decisions(pool):
        place = (made.key, made.index)
        known = by_place.setdefault(place, (made.proposal, made.value))
        if made.index and known != (made.proposal, made.value):
            raise NotConformingError(f"one decision for {place}", f"{known} and, at {node}, {made.proposal}", pool.seed)
        if by_id.setdefault(made.proposal, made.value) != made.value:
            raise NotConformingError(f"one value for proposal {made.proposal}", "two", pool.seed)


def _committed(pool: Pool, at: NodeId, token: int) -> Decided:
    """Wait for the outcome of a proposal, and require a commit."""
    pool.world.run_until(lambda: pool.outcome(at, token) is not None, TIMEOUT_S + SLACK_S)
    outcome = pool.outcome(at, token)
    if not isinstance(outcome, Decided) or outcome.status != "committed":
        raise NotConformingError(f"the proposal at {at} committed", _words(outcome), pool.seed)
    return outcome


def _not_committed(pool: Pool, at: NodeId, token: int) -> None:
    outcome = pool.outcome(at, token)
    if isinstance(outcome, Decided) and outcome.status == "committed":
        raise NotConformingError("no decision by a minority", f"{at} committed", pool.seed)


def _words(outcome: Decided | MpregError | None) -> str:
    if outcome is None:
        return "no answer"
    return outcome.status if isinstance(outcome, Decided) else repr(outcome)
