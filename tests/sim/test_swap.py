"""A pool changes its failure detector, its gossip or its router while it serves."""

from collections import Counter

import pytest
from seeds import seeds

from mpreg_core.contracts.events import CoreFailed, MemberChanged
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    MpregError,
    NoQuorumError,
    UnavailableError,
    UnknownStrategyError,
)
from mpreg_node.features.swap.record import KEY, Pick

pytestmark = pytest.mark.usefixtures("replays")

POOL = "local:l-us-1"
PAIRS = (
    ("failure_detector", "swim", "phi"),
    ("gossip", "hybrid", "plumtree"),
    ("routing", "hub", "graph"),
)


class Pool:
    """A hub and its nodes."""

    def __init__(self, fleet, clusters=3, **more):
        self.fed = fleet(**more)
        self.world = self.fed.world
        self.fed.grow(regions=("us",), hubs=1, clusters=clusters)
        self.world.run(5)

    def members(self):
        return [name for name, node in self.world.nodes.items() if node.alive and POOL in node.core.state.stacks]

    def runs(self, family):
        """What leads at each member, and what else is at work there."""
        found = set()
        for name in self.members():
            stack = self.world.nodes[name].core.state.stacks[POOL]
            found.add(tuple(hosted.part.strategy for hosted in stack.hosted if hosted.part.family == family))
        return found

    def record(self, at="l-us-1"):
        """What the pool has decided, as a member knows it."""
        return self.world.nodes[at].core.plugin_features["swap"].strategies(POOL)

    def swap(self, family, use, at="l-us-1", within_s=30, **how):
        """Begin a swap: the token of its outcome."""
        pick = use if isinstance(use, Pick) else Pick(use)

        def begin(core, answer):
            swaps = core.plugin_features["swap"]
            swaps.swap(answer, POOL, family, pick, within_ns=round(within_s * 1e9), **how)

        return self.world.ask(at, begin)

    def outcome(self, token, at="l-us-1", within_s=40):
        results = self.world.nodes[at].results
        self.world.run_until(lambda: token in results, within_s)
        return results.get(token)

    def doubts(self):
        """Members that somebody called dead, or doubted."""
        kinds = ("suspect", "failed", "refuted", "recovered")
        return Counter(
            (occurrence.event.member.id, occurrence.event.change)
            for node in self.world.nodes.values()
            for occurrence in node.events
            if isinstance(occurrence.event, MemberChanged) and occurrence.event.change in kinds
        )


@pytest.mark.slow
@pytest.mark.parametrize(("family", "old", "new"), PAIRS)
def test_a_pool_changes_a_strategy_and_changes_it_back(fleet, family, old, new):
    pool = Pool(fleet)
    for use, before in ((new, old), (old, new)):
        assert pool.runs(family) == {(before,)}
        outcome = pool.outcome(pool.swap(family, use))
        assert not isinstance(outcome, MpregError), outcome
        assert (outcome.strategy, outcome.done) == (use, True)
        pool.world.run(10)
        assert pool.runs(family) == {(use,)}
        assert pool.fed.complete()
    assert pool.doubts() == Counter()
    assert pool.fed.request("c-us-1-1", "mpreg.echo", node="c-us-1-2").reply.code == ""
    failed = [o.event for n in pool.world.nodes.values() for o in n.events if isinstance(o.event, CoreFailed)]
    assert not failed


@pytest.mark.slow
@pytest.mark.parametrize(("family", "old", "new"), [*PAIRS, ("consensus", "quorum", "raft")])
def test_a_swap_to_what_runs_already_is_done_and_changes_nothing(fleet, family, old, new):
    """People repeat a swap if its answer was lost. The pool runs the first one by its configuration."""
    pool = Pool(fleet)
    for epoch, use in enumerate((old, new)):
        pool.outcome(pool.swap(family, use))
        for at in ("l-us-1", "c-us-1-1"):
            again = pool.outcome(pool.swap(family, use, at=at), at)
            assert (again.strategy, again.done, again.epoch) == (use, True, epoch)
            assert pool.outcome(pool.swap(family, use, at=at, dry_run=True), at).done is False
        if family != "consensus":
            assert isinstance(pool.outcome(pool.swap(family, use, shadow=True)), ConflictError)
        assert (pool.record().epoch, pool.record().swap) == (epoch, None)


@pytest.mark.slow
@pytest.mark.parametrize("how", [{}, {"gone": True}])
def test_a_value_that_cannot_be_read_or_none_changes_nothing(fleet, how):
    """A later version may write one. Users cannot."""
    pool = Pool(fleet)
    assert pool.outcome(pool.swap("failure_detector", "phi")).done
    pool.world.run(10)

    def write(core, answer):
        core.decisions.propose(answer, "pool", KEY, "oops", 5_000_000_000, pool=POOL, own=True, **how)

    assert pool.outcome(pool.world.ask("c-us-1-1", write), "c-us-1-1").applied
    pool.world.run(10)
    assert pool.runs("failure_detector") == {("phi",)}
    pool.world.crash("c-us-1-1")
    pool.world.start("c-us-1-1")
    pool.world.run(10)
    assert pool.runs("failure_detector") == {("phi",)}
    assert pool.outcome(pool.swap("failure_detector", "swim")).epoch == 2


@pytest.mark.slow
def test_options_may_have_what_json_changes(fleet):
    pool = Pool(fleet)
    pick = Pick("etcd", {"endpoints": ("http://127.0.0.1:2379",)})
    for _ in range(2):
        outcome = pool.outcome(pool.swap("consensus", pick))
        assert (outcome.strategy, outcome.done, outcome.epoch) == ("etcd", True, 1)


@pytest.mark.slow
def test_a_swap_to_what_only_some_members_are_configured_for_is_a_real_one(fleet):
    pool = Pool(fleet)
    swaps = pool.world.nodes["c-us-1-2"].core.plugin_features["swap"]
    stack = pool.world.nodes["c-us-1-2"].core.state.stacks[POOL]
    stack.leading("failure_detector").part = swaps.reconciler.part(
        "local", "failure_detector", Pick("swim", {"indirect_checks": 2})
    )
    assert pool.outcome(pool.swap("failure_detector", "swim")).epoch == 1


PHASES = {
    "asked": lambda pool: True,
    "preparing": lambda pool: pool.record().swap is not None,
    "both run": lambda pool: {len(run) for run in pool.runs(pool.family)} == {2},
    "committed": lambda pool: pool.record().epoch == 1,
    "settling": lambda pool: pool.record().epoch == 1 and len(pool.runs(pool.family)) == 1,
}


def crash(pool, node):
    """It stops, and starts again later, with its disk."""
    pool.world.crash(node)
    pool.world.later(20, lambda: pool.world.start(node))


def cut(pool, node):
    """It reaches nobody for a while."""
    pool.world.network.partition([node], [each for each in pool.world.nodes if each != node])
    pool.world.later(20, pool.world.network.heal)


@pytest.mark.slow
@pytest.mark.parametrize("phase", list(PHASES))
@pytest.mark.parametrize("trouble", [crash, cut])
@pytest.mark.parametrize(("family", "old", "new"), PAIRS)
def test_whatever_fails_all_members_come_to_run_the_same(fleet, family, old, new, trouble, phase):
    for number, at in enumerate(("l-us-1", "c-us-1-1")):
        pool = Pool(fleet, seed=number + 1)
        pool.family = family
        pool.swap(family, new, at="l-us-1")
        pool.world.run_until(lambda: PHASES[phase](pool), 20)  # noqa: B023
        trouble(pool, at)
        pool.world.run(5)
        writers = pool.members()
        for name in writers:
            pool.world.command(name, lambda core: core.replication.put(core.state.id, 1, "pool", None, None))
        pool.world.run(75)
        assert pool.record().swap is None
        leads = new if pool.record().epoch else old
        assert pool.runs(family) == {(leads,)}, (at, pool.record())
        assert pool.fed.complete()
        assert {node for node, _ in pool.doubts()} <= {at} if trouble is crash else True
        for name in pool.members():
            held = {entry.key for entry in pool.world.nodes[name].core.replication.list("", "pool")}
            assert held >= {*writers}, name


def away(pool, node, act):
    """Do something while a member reaches nobody, and wait until it is back."""
    pool.world.network.partition([node], [each for each in pool.world.nodes if each != node])
    pool.world.run(15)
    act()
    pool.world.run(30)
    pool.world.network.heal()
    pool.world.run(60)


@pytest.mark.slow
@pytest.mark.parametrize(("family", "old", "new"), PAIRS)
def test_a_member_that_was_away_follows(fleet, family, old, new):
    """Also one that comes for the first time, or without its disk. All are configured to run the old strategy."""
    pool = Pool(fleet)
    outcomes = []
    away(pool, "c-us-1-1", lambda: outcomes.append(pool.outcome(pool.swap(family, new))))
    assert [(outcome.members, outcome.away) for outcome in outcomes] == [(3, ("c-us-1-1",))]
    assert pool.runs(family) == {(new,)}
    pool.fed.add("late", "cluster", "us", "l-us-1")
    pool.world.crash("c-us-1-2")
    pool.world.run(20)
    pool.world.replace("c-us-1-2")
    pool.world.run(20)
    assert pool.runs(family) == {(new,)}
    pool.world.crash("c-us-1-3")
    pool.world.run(20)
    started = pool.world.start("c-us-1-3")
    pool.world.run(0.2)
    (stack,) = started.core.state.stacks.values()
    assert stack.leading(family).part.strategy == new, "it knows from its disk"
    pool.world.run(10)
    assert pool.fed.complete()
    assert {entry.member.status for entry in stack.table} == {"alive"}


@pytest.mark.slow
def test_a_pool_in_which_a_member_lacks_the_strategy_changes_nothing(fleet):
    pool = Pool(fleet)
    lacking = pool.world.nodes["c-us-1-2"].core.plugin_features["swap"].reconciler

    def find(family, name):
        raise UnknownStrategyError(family, name, ["swim"])

    lacking._find = find
    outcome = pool.outcome(pool.swap("failure_detector", "phi"))
    assert isinstance(outcome, ConflictError)
    assert "c-us-1-2: " in outcome.message
    assert "phi" in outcome.message
    assert "c-us-1-1" not in outcome.message
    assert pool.record().epoch == 0
    assert pool.runs("failure_detector") == {("swim",)}


@pytest.mark.slow
def test_advice_to_try_again_comes_with_an_error_that_allows_it(fleet):
    pool = Pool(fleet)
    pool.swap("failure_detector", "phi")
    pool.world.run_until(lambda: pool.record().swap is not None, 20)
    with pytest.raises(UnavailableError, match="wait until it is done"):
        pool.swap("routing", "graph")
    pool.world.run(20)
    first, second = pool.swap("gossip", "plumtree", at="c-us-1-1"), pool.swap("gossip", "random", at="c-us-1-2")
    outcomes = pool.outcome(first, "c-us-1-1"), pool.outcome(second, "c-us-1-2")
    (overtaken,) = (outcome for outcome in outcomes if isinstance(outcome, MpregError))
    pool.world.network.partition(["c-us-1-1"], [each for each in pool.world.nodes if each != "c-us-1-1"])
    silent = pool.outcome(pool.swap("routing", "graph"))
    errors = {"try again": overtaken, "try again as soon as it is back": silent}
    for advice, error in errors.items():
        assert advice in error.message
        assert (error.retryable, error.definite) == (True, True)


@pytest.mark.slow
def test_a_member_that_cannot_begin_has_the_pool_go_back(fleet):
    pool = Pool(fleet)
    begin = pool.world.nodes["c-us-1-2"].core.plugin_features["swap"].reconciler._beside

    def broken(*_):
        raise ValueError("broken")

    begin.begin = broken
    outcome = pool.outcome(pool.swap("gossip", "plumtree", within_s=5))
    assert isinstance(outcome, UnavailableError)
    assert "c-us-1-2 did not switch in time" in outcome.message
    pool.world.run(10)
    assert pool.runs("gossip") == {("hybrid",)}


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["preparing", "both run"])
def test_if_the_pool_loses_its_majority_the_one_who_asked_hears_in_time_and_the_pool_goes_back(fleet, phase):
    pool = Pool(fleet, clusters=2)
    pool.family, began_ns = "gossip", pool.world.now_ns
    token = pool.swap("gossip", "plumtree", within_s=5)
    pool.world.run_until(lambda: PHASES[phase](pool), 20)
    lose_majority(pool)
    outcome = pool.outcome(token)
    assert (type(outcome), outcome.definite) == (NoQuorumError, False)
    assert pool.world.now_ns - began_ns < 6.5e9
    pool.world.network.heal()
    pool.world.run(30)
    assert (pool.record().swap, pool.record().epoch) == (None, 0)
    assert pool.runs("gossip") == {("hybrid",)}


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("family", "use"), [("gossip", "plumtree"), ("consensus", "raft")])
def test_if_two_ask_for_the_same_at_once_both_hear_that_it_is_done(fleet, family, use):
    pool = Pool(fleet)
    tokens = {at: pool.swap(family, use, at=at) for at in ("c-us-1-1", "c-us-1-2")}
    outcomes = [pool.outcome(token, at) for at, token in tokens.items()]
    assert [(outcome.done, outcome.epoch) for outcome in outcomes] == [(True, 1)] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("family", "use"), [("gossip", "plumtree"), ("consensus", "raft")])
@pytest.mark.parametrize("had_voted", [False, True])
def test_a_pool_without_a_majority_does_not_begin_a_swap_and_it_can_be_repeated(fleet, family, use, had_voted):
    """A node that has decided the last swap votes for the next one at once. This vote counts when others are back."""
    pool = Pool(fleet, clusters=2)
    if had_voted:
        assert pool.outcome(pool.swap("routing", "graph")).done
    lose_majority(pool)
    pool.world.run(15)
    outcome = pool.outcome(pool.swap(family, use, within_s=5))
    assert isinstance(outcome, NoQuorumError)
    assert "repeat the swap as soon as it has one" in outcome.message
    pool.world.network.heal()
    pool.world.run(60)
    assert (pool.record().swap, pool.record().epoch) == (None, had_voted)
    outcome = pool.outcome(pool.swap(family, use))
    assert not isinstance(outcome, MpregError), outcome
    assert (outcome.done, outcome.epoch) == (True, had_voted + 1)


@pytest.mark.slow
def test_if_the_majority_is_lost_during_the_last_vote_all_come_to_run_the_same(fleet):
    """The hub has voted for the new strategy already. Nobody can take a vote back, so it may still count."""
    pool = Pool(fleet, clusters=2)
    swaps = pool.world.nodes["l-us-1"].core.plugin_features["swap"]
    propose = swaps._propose

    def cut_off(stack, value, *more):
        if value.epoch:
            lose_majority(pool)
        propose(stack, value, *more)

    swaps._propose = cut_off
    assert isinstance(pool.outcome(pool.swap("gossip", "plumtree", within_s=5)), NoQuorumError)
    pool.world.network.heal()
    pool.world.run(30)
    assert pool.record().swap is None
    assert pool.runs("gossip") == {("plumtree" if pool.record().epoch else "hybrid",)}


def lose_majority(pool):
    pool.world.network.partition(["l-us-1"], ["c-us-1-1"], ["c-us-1-2"])


@pytest.mark.slow
@pytest.mark.parametrize(("family", "old", "new"), PAIRS)
def test_no_request_waits_or_fails_for_a_swap(fleet, family, old, new):
    """Requests go across three tiers, whose pools all change at the same time."""
    fed = fleet()
    fed.grow(hubs=1, clusters=2)
    world = fed.world
    world.run(10)
    tokens = []

    def ask():
        for at, to in (("c-us-1-1", "c-us-1-2"), ("c-us-1-2", "c-eu-1-1"), ("c-eu-1-2", "l-us-1")):
            tokens.append((at, world.ask(
                at, lambda core, answer, to=to: core.requests.ask(answer, "mpreg.echo", b"1", 5_000_000_000, node=to)
            )))  # fmt: skip

    def load(steps):
        for _ in range(steps):
            ask()
            world.run(0.02)

    def longest_ms():
        world.run(6)
        outcomes = [world.nodes[at].results[token] for at, token in tokens]
        tokens.clear()
        assert {outcome.reply.code for outcome in outcomes} == {""}
        return max(outcome.duration_ns for outcome in outcomes) / 1e6

    load(100)
    usual_ms = longest_ms()
    swaps = []
    for use in (new, old):
        for pool, at in (("global", "g"), ("regional:us", "r-us"), ("regional:eu", "l-eu-1"), (POOL, "l-us-1")):
            swaps.append((at, world.ask(
                at,
                lambda core, answer, pool=pool, use=use: core.plugin_features["swap"].swap(
                    answer, pool, family, Pick(use), within_ns=30_000_000_000, dry_run=False
                ),
            )))  # fmt: skip
        load(400)
    assert longest_ms() < usual_ms + 20
    assert all(world.nodes[at].results[token].done for at, token in swaps)


@pytest.mark.slow
def test_a_strategy_in_the_shadow_says_what_it_would_do_and_ends(fleet):
    pool = Pool(fleet)
    assert pool.outcome(pool.swap("failure_detector", "phi", within_s=40, shadow=True)).done is False
    pool.world.run(10)
    assert pool.runs("failure_detector") == {("swim", "phi")}
    pool.world.crash("c-us-1-2")
    pool.world.run(20)
    for node in pool.members():
        seen = pool.world.nodes[node].core.plugin_features["swap"].compare(POOL)
        assert (seen.node, round(seen.seconds), len(seen.differences)) == (node, 30, 1)
        assert seen.differences[0].startswith("it detected the failure of c-us-1-2 ")
        assert 0 < seen.shadow_bytes < 5 * seen.sent_bytes
    pool.world.run(20)
    assert pool.runs("failure_detector") == {("swim",)}
    assert (pool.record().epoch, pool.record().undone) == (0, "the shadow run has ended")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("family", "use"),
    [("gossip", "plumtree"), ("gossip", "random"), ("routing", "graph"), ("consensus", "raft"), ("transport", "nats")],
)
def test_a_shadow_blocks_no_swap(fleet, monkeypatch, family, use):
    """The one who asked for it may be gone."""
    monkeypatch.setattr("mpreg_node.features.swap.transports.OwnTransports.follow", lambda *_: None)
    pool = Pool(fleet)
    assert pool.outcome(pool.swap("gossip", "plumtree", within_s=600, shadow=True)).shadow
    pool.world.run(5)
    can = pool.outcome(pool.swap(family, use, at="c-us-1-1", dry_run=True), "c-us-1-1")
    assert (can.done, pool.record().swap.shadow) == (False, True)
    outcome = pool.outcome(pool.swap(family, use, at="c-us-1-1"), "c-us-1-1")
    assert (outcome.done, outcome.epoch) == (True, 1)
    pool.world.run(20)
    assert pool.runs("gossip") == {(use if family == "gossip" else "hybrid",)}
    assert pool.fed.complete()


@pytest.mark.slow
def test_a_shadow_ends_as_soon_as_the_one_who_asked_for_it_says_so(fleet):
    pool = Pool(fleet)

    def end(shadow):
        return pool.outcome(pool.world.ask("l-us-1", lambda core, answer: core.plugin_features["swap"].end_shadow(
            answer, POOL, shadow
        )))  # fmt: skip

    first, second = (
        pool.outcome(pool.swap("gossip", use, within_s=600, shadow=True)).shadow for use in ("plumtree", "random")
    )
    assert end(first) is False, "the second one has replaced it"
    assert pool.record().swap.id == second
    assert end(second) is True
    pool.world.run(1)
    assert (pool.record().swap, pool.runs("gossip")) == (None, {("hybrid",)})
    assert end(second) is False
    third = pool.outcome(pool.swap("gossip", "plumtree", within_s=600, shadow=True)).shadow
    lose_majority(pool)
    pool.world.run(15)
    assert isinstance(end(third), NoQuorumError)


@pytest.mark.slow
def test_a_node_runs_what_the_pool_runs_in_which_it_is(fleet):
    """The hub of a pool that has swapped fails. Its nodes go to another pool, which has not, and come back later."""
    fed = fleet()
    fed.grow(regions=("us",), hubs=2, clusters=2)
    world = fed.world
    world.run(5)
    guests = ("c-us-1-1", "c-us-1-2")
    for family, _, new in PAIRS:
        token = world.ask("l-us-1", lambda core, answer, family=family, new=new: core.plugin_features["swap"].swap(
            answer, POOL, family, Pick(new), within_ns=30_000_000_000
        ))  # fmt: skip
        results = world.nodes["l-us-1"].results
        world.run_until(lambda: token in results, 30)  # noqa: B023
        assert results[token].done

    def runs():
        found = set()
        for node in guests:
            for stack in world.nodes[node].core.state.stacks.values():
                found.add(
                    (stack.pool, *(hosted.part.strategy for hosted in stack.hosted if hosted is not stack.consensus))
                )
        return found

    world.run(10)
    assert runs() == {(POOL, "phi", "plumtree", "graph")}
    world.crash("l-us-1")
    world.run(60)
    assert runs() == {("local:l-us-2", "swim", "hybrid", "hub")}
    assert fed.complete()
    assert fed.request("c-us-1-1", "mpreg.echo", node="c-us-2-1").reply.code == ""
    world.start("l-us-1")
    world.run(90)
    assert runs() == {(POOL, "phi", "plumtree", "graph")}
    assert fed.complete()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1 + seed for seed in seeds(2, 5)])
def test_a_member_that_was_away_for_a_moment_is_heard_again(fleet, seed):
    """It still has its hub, so it does not join anew. Its gossip is not what the others understand by now."""
    pool = Pool(fleet, seed=seed, loss=0.05)
    before = pool.record()
    pool.swap("gossip", "plumtree")
    assert pool.world.run_until(lambda: pool.record() != before, 10) < 10
    pool.world.network.partition(["c-us-1-3"], [each for each in pool.world.nodes if each != "c-us-1-3"])
    pool.world.run(25)
    assert pool.runs("gossip") > {("plumtree",)}
    pool.world.network.heal()
    pool.world.run(30)
    assert pool.runs("gossip") == {("plumtree",)}
    assert pool.world.run_until(pool.fed.complete, 30) < 30


@pytest.mark.slow
def test_all_members_come_to_want_the_transport_that_the_pool_has_decided(fleet, monkeypatch):
    """One is cut off meanwhile, and one starts again. The simulator has no transports, so nothing runs there."""
    monkeypatch.setattr("mpreg_node.features.swap.reconciler.Reconciler.does_run", lambda *_: False)
    pool = Pool(fleet)

    def wanted():
        return {
            pool.world.nodes[name].core.plugin_features["swap"].transports.wanted["local"].use
            for name in pool.members()
        }

    for epoch, use in enumerate(("nats", "tcp"), start=1):
        outcomes = []
        away(pool, "c-us-1-1", lambda: outcomes.append(pool.outcome(pool.swap("transport", use))))  # noqa: B023
        assert [(outcome.done, outcome.epoch) for outcome in outcomes] == [(True, epoch)]
        pool.world.crash("c-us-1-2")
        pool.world.run(20)
        started = pool.world.start("c-us-1-2")
        assert started.core.plugin_features["swap"].transports.wanted["local"].use == use, "it knows from its disk"
        pool.world.run(20)
        assert wanted() == {use}
        assert pool.fed.complete()
    with pytest.raises(InvalidInputError, match="cannot run side by side"):
        pool.swap("transport", "nats", shadow=True)
