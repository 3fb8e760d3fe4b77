"""Proposals and linearizable reads: what an engine is asked for, and what its answers mean to who asked."""

from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest
from fleets import formed

from mpreg_core import limits
from mpreg_core.contracts.consensus import Proposal, ProposalView
from mpreg_core.contracts.effects import Emit
from mpreg_core.contracts.events import Decided, DecisionSkipped, ReadDone, SnapshotInstalled, StateChanged
from mpreg_core.errors import (
    InvalidInputError,
    NoQuorumError,
    NotFoundError,
    OverloadedError,
    PayloadTooLargeError,
    UnavailableError,
)
from mpreg_core.limits import ITEM_BYTES_MAX
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.snapshots import read_snapshot
from mpreg_node.features.state import decisions as module
from mpreg_node.features.state.decisions import GRACE_NS, Decree, ReadReady


class Engine:
    """Notes what it is asked, and decides what the test says."""

    def __init__(self):
        self.asked, self.voted, self.answers = [], [], []

    def on_proposal(self, now_ns, proposal):
        self.asked.append(proposal)
        return ()

    def on_read(self, now_ns, read, timeout_ns):
        self.asked.append((read, timeout_ns))
        return [Emit(ReadDone(read, *answer)) for answer in self.answers]

    def on_vote(self, now_ns, proposal, yes):
        self.voted.append((proposal, yes))
        return ()

    def proposals(self):
        return [ProposalView(proposal, "pending", {}, 1, 1) for proposal in self.asked]

    def voters(self):
        return ()

    def next_deadline(self):
        return None


@pytest.fixture
def hub(federation):
    """A regional hub whose two pools have such engines."""
    fed = formed(federation, regions=("us",), hubs=0)
    node = fed.world.nodes["r-us"]
    engines = {}
    for stack in node.core.state.stacks.values():
        stack.consensus.machine = engines[stack.tier] = Engine()
    return SimpleNamespace(fed=fed, node=node, core=node.core, engines=engines, state=node.core.state)


def propose(hub, key="k", value=1, scope="federation", timeout_ns=NS_PER_S, **more):
    """Gives the token of the answer, and the proposal as the engine got it."""
    token = hub.fed.world.ask(
        "r-us", lambda core, answer: core.decisions.propose(answer, scope, key, value, timeout_ns, **more)
    )
    return token, hub.engines["global" if scope == "federation" else "regional"].asked[-1]


def decide(hub, proposal, index, status="committed", **more):
    event = Decided(proposal.id, proposal.key, more.get("value", proposal.value), proposal.proposer, status, {}, index)
    stack = hub.state.stack_of(more.get("tier", "global"))
    hub.fed.world.command("r-us", lambda core: core.decisions.on_decided(stack, event))


def skipped(hub):
    return [each.event.key for each in hub.node.events if isinstance(each.event, DecisionSkipped)]


def counted(hub, name):
    return {dict(labels).get("code", dict(labels).get("outcome")): n for (each, labels), n in hub.state.counters.items()
            if each == name}  # fmt: skip


@pytest.mark.slow
def test_an_engine_gets_what_a_proposal_must_say(hub):
    _, proposal = propose(hub, timeout_ns=2 * NS_PER_S)
    assert (proposal.key, proposal.proposer, proposal.after) == ("/k", "r-us", None)
    assert (proposal.created_ms, proposal.timeout_ns) == (hub.state.wall_ms, 2 * NS_PER_S)
    assert proposal.above == hub.state.wall_ms, "an engine that lost its memory goes on above all indexes before"
    other = propose(hub, "other")[1]
    assert other.id != proposal.id


@pytest.mark.slow
@pytest.mark.parametrize("known", ["the store", "the engine alone"])
def test_a_compare_and_set_follows_the_last_decision_that_is_known(hub, known):
    index = hub.state.wall_ms + 50
    _, first = propose(hub)
    if known == "the engine alone":
        hub.core.replication.decide = lambda *args, **more: False
    decide(hub, first, index)
    _, second = propose(hub, value=2, exactly_next=True)
    assert (second.after, second.above) == (index, index)
    assert msgspec.msgpack.decode(second.value, type=Decree).above == index
    assert propose(hub, value=2)[1].after is None
    assert propose(hub, "another", exactly_next=True)[1].after == 0


def test_the_outcome_tells_what_became_of_the_key(hub):
    token, proposal = propose(hub, value={"a": 1})
    decide(hub, proposal, 5)
    made = hub.node.results[token]
    assert (made.applied, made.overtaken, made.entry.value, made.entry.index) == (True, False, {"a": 1}, 5)
    made.check_taken("k")
    token, proposal = propose(hub, value=None, gone=True)
    decide(hub, proposal, 6)
    assert (hub.node.results[token].applied, hub.node.results[token].entry) == (True, None)
    assert hub.core.replication.store.entry(full_key("federation", "", "k")) is None
    assert counted(hub, "mpreg_proposals_total") == {"committed": 2}


@pytest.mark.slow
@pytest.mark.parametrize(("index", "overtaken"), [(7, True), (0, False)])
def test_a_rejected_proposal_was_overtaken_if_another_decision_has_its_place(hub, index, overtaken):
    token, proposal = propose(hub)
    decide(hub, proposal, index, "rejected")
    made = hub.node.results[token]
    assert (made.applied, made.overtaken, made.entry) == (False, overtaken, None)
    made.check_taken("k")
    assert hub.core.replication.store.entry(full_key("federation", "", "k")) is None
    assert counted(hub, "mpreg_proposals_total") == {"rejected": 1}


@pytest.mark.parametrize(
    "value", [b"\xc1", msgspec.msgpack.encode(Decree("federation", b"{")), msgspec.msgpack.encode(Decree("f", b"\xff"))]
)
def test_a_decision_that_cannot_be_read_changes_nothing_and_is_reported(hub, value):
    token, proposal = propose(hub)
    decide(hub, proposal, 5, value=value)
    assert not hub.node.results[token].applied
    assert counted(hub, "mpreg_state_refused_total") == {"bad_decree": 1}
    assert skipped(hub) == [proposal.key]


def test_a_decision_that_is_not_above_what_its_proposer_knew_is_counted_and_not_taken(hub):
    decide(hub, propose(hub)[1], 5)
    for index in (4, 5):
        token, proposal = propose(hub, value=2)
        decide(hub, proposal, index)
        assert not hub.node.results[token].applied
    assert counted(hub, "mpreg_state_refused_total") == {"old_decision": 2}
    assert hub.core.replication.get("k", "federation").value == 1


def test_the_indexes_of_more_keys_than_the_bound_are_not_noted_but_those_of_known_keys_are(hub, monkeypatch):
    monkeypatch.setattr(module, "INDEXES_MAX", 1)
    hub.core.replication.decide = lambda *args, **more: False
    for index, key in ((5, "a"), (6, "b"), (7, "a")):
        decide(hub, propose(hub, key)[1], index)
    assert propose(hub, "a", exactly_next=True)[1].after == 7
    assert propose(hub, "b", exactly_next=True)[1].after == 0


def test_too_many_or_too_large_proposals_are_refused_and_an_answer_makes_room(hub):
    hub.state.settings = replace(hub.state.settings, proposals_max=2)
    _, first = propose(hub)
    propose(hub)
    with pytest.raises(OverloadedError, match="2 proposals are in flight at this node"):
        propose(hub)
    decide(hub, first, 5)
    with pytest.raises(PayloadTooLargeError, match=f"at most {ITEM_BYTES_MAX} bytes"):
        propose(hub, value="x" * ITEM_BYTES_MAX)
    propose(hub)


def crowd(hub, keys, max_proposals=4, **more):
    """Propose these keys to an engine with so much room. Return the tokens of the answers, and what the engine got."""
    consensus = hub.state.stack_of("global").consensus
    consensus.part = replace(consensus.part, options=SimpleNamespace(max_proposals=max_proposals))
    return [propose(hub, key, **more)[0] for key in keys], hub.engines["global"].asked


def test_writes_beyond_three_quarters_of_the_engines_room_wait_and_keep_their_order(hub):
    tokens, asked = crowd(hub, "abcd", timeout_ns=9 * NS_PER_S)
    tokens += crowd(hub, "e")[0]
    assert [it.key for it in asked] == ["/a", "/b", "/c"]
    for number in range(5):
        decide(hub, asked[number], 5)
    assert [it.key for it in asked] == ["/a", "/b", "/c", "/d", "/e"]
    assert [hub.node.results[token].entry.key for token in tokens] == [*"abcde"]


def test_a_write_that_gets_no_room_by_its_deadline_has_certainly_done_nothing(hub):
    crowd(hub, "abcd", timeout_ns=9 * NS_PER_S)
    (late,), asked = crowd(hub, "e")
    hub.fed.world.run(1.2)
    assert (type(error := hub.node.results[late]), error.definite) == (UnavailableError, True)
    for number in range(4):
        decide(hub, asked[number], 5)
    assert [it.key for it in asked if isinstance(it, Proposal)] == ["/a", "/b", "/c", "/d"]


def test_a_write_that_has_waited_for_most_of_its_time_leaves_the_room_to_one_that_can_still_commit(hub):
    crowd(hub, "abc", timeout_ns=9 * NS_PER_S)
    (late,), asked = crowd(hub, "d")
    crowd(hub, "e", timeout_ns=9 * NS_PER_S)
    hub.fed.world.run(0.76)
    decide(hub, asked[0], 5)
    assert [it.key for it in asked if isinstance(it, Proposal)] == ["/a", "/b", "/c", "/e"]
    assert (type(error := hub.node.results[late]), error.definite) == (UnavailableError, True)


def test_a_failover_or_a_swap_does_not_wait_behind_the_writes_of_users(hub):
    crowd(hub, "abcd")
    _, asked = crowd(hub, "e", own=True)
    assert [it.key for it in asked] == ["/a", "/b", "/c", "/e"]


def test_a_write_that_a_busy_engine_refuses_is_proposed_again_under_a_new_id(hub):
    (_, token), asked = crowd(hub, "ab")
    decide(hub, asked[1], 0, "rejected")
    assert token not in hub.node.results
    decide(hub, asked[0], 5)
    assert (asked[2].key, asked[2].id == asked[1].id) == ("/b", False)
    decide(hub, asked[2], 6)
    assert hub.node.results[token].applied


def test_a_proposal_that_may_not_wait_goes_to_the_engine_at_once(hub):
    crowd(hub, "abcd")
    (token,), asked = crowd(hub, "e", may_wait=False)
    decide(hub, asked[-1], 0, "rejected")
    assert (asked[-1].key, hub.node.results[token].decided.status) == ("/e", "rejected")


@pytest.mark.slow
def test_if_the_store_is_full_only_the_federation_itself_may_propose_more_and_all_take_what_was_decided(
    hub, monkeypatch
):
    _, before = propose(hub, "before", "x" * 500)
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", hub.core.replication.store.bytes + 500)
    with pytest.raises(UnavailableError, match="remove some, then retry"):
        propose(hub, value="x" * 600)
    propose(hub, "k", "x" * 600, gone=True)
    propose(hub, "mpreg.lead", "x" * 600, own=True)
    decide(hub, before, 5)
    assert hub.core.replication.get("before", "federation").value == "x" * 500


@pytest.mark.parametrize("how", [{}, {"gone": True}])
def test_a_user_can_neither_write_nor_remove_what_the_federation_says_about_a_pool(hub, how):
    with pytest.raises(InvalidInputError, match="only `mpreg strategy swap` writes"):
        propose(hub, "mpreg.strategies", "oops", **how)
    assert hub.engines["global"].asked == []


@pytest.mark.slow
def test_a_proposal_without_an_answer_ends_a_moment_after_its_time_and_an_answered_one_is_not_waited_for(hub):
    decisions, world = hub.core.decisions, hub.fed.world
    _, answered = propose(hub)
    token, _ = propose(hub, timeout_ns=3 * NS_PER_S)
    later, _ = propose(hub, timeout_ns=4 * NS_PER_S)
    decide(hub, answered, 5)
    assert decisions._overdue.due_ns <= hub.state.now_ns + 3 * NS_PER_S + GRACE_NS
    world.run(3.9)
    assert token not in hub.node.results
    world.run(0.2)
    assert isinstance(hub.node.results[token], NoQuorumError)
    assert later not in hub.node.results
    world.run(1)
    assert isinstance(hub.node.results[later], NoQuorumError)
    assert decisions._overdue.due_ns == NEVER_NS


def test_a_read_waits_for_the_engine_of_its_scope(hub):
    def read():
        token = hub.fed.world.ask("r-us", lambda core, answer: core.decisions.read(answer, "region", NS_PER_S))
        return hub.node.results.get(token)

    engine = hub.engines["regional"]
    assert read() is None
    engine.answers = [(True,)]
    assert read() == ReadReady()
    engine.answers = [(False, "no leader")]
    refused = read()
    assert isinstance(refused, NoQuorumError)
    assert (refused.message, refused.definite) == ("no leader", True)
    names = [name for name, timeout_ns in engine.asked if timeout_ns == NS_PER_S]
    assert len(set(names)) == 3


def test_a_vote_goes_to_the_pool_that_knows_the_proposal(hub):
    _, proposal = propose(hub, scope="region")
    hub.fed.world.command("r-us", lambda core: core.decisions.vote(proposal.id, False))
    assert (hub.engines["regional"].voted, hub.engines["global"].voted) == ([(proposal.id, False)], [])
    with pytest.raises(NotFoundError, match="no proposal 'x' is known in this node's pools: regional:us, global"):
        hub.core.decisions.vote("x", yes=True)


@pytest.mark.slow
def test_an_engine_that_has_stopped_has_no_proposals_and_takes_none(hub):
    propose(hub, scope="region")
    stack = hub.state.stack_of("regional")
    assert len(hub.core.decisions.views(stack)) == 1
    stack.consensus.stopped = True
    assert hub.core.decisions.views(stack) == []
    with pytest.raises(UnavailableError, match="the consensus engine of pool regional:us has failed at this node"):
        propose(hub, scope="region")


def test_a_node_below_the_pool_that_decides_cannot_propose_by_itself(federation):
    fed = federation()
    fed.add("l", "local", "us", None)
    with pytest.raises(UnavailableError, match="not in pool global, whose voters commit this key"):
        fed.world.nodes["l"].core.decisions.propose(1, "federation", "k", 1, NS_PER_S)


@pytest.mark.slow
def test_a_member_that_missed_decisions_has_them_from_a_snapshot_and_tells_them_on(federation):
    fed = formed(federation, hubs=1, clusters=0)
    hub = fed.world.nodes["g"].core
    fed.world.network.partition(["r-us", "l-us-1"])
    hub.replication.put("eventual", 1, "federation", None, None)
    fed.propose("g", "k", "decided", "federation")
    captured = hub.state.stack_of("global").capture()
    assert [full.key for full, _ in read_snapshot(captured)[1]] == ["k"]
    fed.world.command("r-us", lambda core: core.state.emit(core.state.stack_of("global"), SnapshotInstalled(captured)))
    fed.world.run(1)
    for node in ("r-us", "l-us-1"):
        assert fed.world.nodes[node].core.replication.get("k", "federation").value == "decided"
        told = [each.event.key for each in fed.world.nodes[node].events if isinstance(each.event, StateChanged)]
        assert told == ["k"]


def test_a_snapshot_that_is_none_changes_nothing_and_is_reported(hub):
    stack = hub.state.stack_of("global")
    hub.fed.world.command("r-us", lambda core: core.state.emit(stack, SnapshotInstalled(b"\xc1")))
    assert counted(hub, "mpreg_state_refused_total") == {"bad_snapshot": 1}
    assert skipped(hub) == [""]
