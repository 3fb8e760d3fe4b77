"""Linearizable keys that end by themselves: with a time, or with the node that took them."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise

import msgspec
import pytest
from fleets import formed

from mpreg_core.contracts.events import Decided
from mpreg_core.errors import ConflictError, NoQuorumError, UnavailableError
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.api.state.linearizable import StateCall
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Lease, holder_of
from mpreg_node.features.locks.leases import CHECK_NS, RENEW_NS, SESSION_NS, TRY_NS, TURN_NS, term_ns
from mpreg_node.features.state import decisions
from mpreg_node.features.state.decisions import DecisionMade, ReadReady

SLACK_S = 2 * CHECK_NS / NS_PER_S + 0.5
LOCK = full_key("federation", "", "lock")
SESSION_S, TURN_S = SESSION_NS / NS_PER_S, TURN_NS / NS_PER_S


@pytest.fixture
def fed(federation):
    return formed(federation, hubs=1)


def take(fed, node, at=None, ttl=None, ephemeral=False):
    """Put `lock` linearizable at a node, or through a hub above it; gives the entry."""
    core = fed.world.nodes[node].core
    asked_ns, lease = core.state.now_ns, core.leases.lease(ttl, ephemeral=ephemeral)

    def act(core, answer):
        core.decisions.propose(answer, "federation", "lock", node, NS_PER_S, exactly_next=True, lease=lease)

    at = at or node
    token = fed.world.ask(at, act)
    fed.world.run_until(lambda: token in fed.world.nodes[at].results, 2)
    made = fed.world.nodes[at].results[token]
    assert isinstance(made, DecisionMade)
    assert made.applied
    if lease is not None and lease.pool:
        hold = lambda core: core.plugin_features["locks"].leases.hold(made.entry, lease, asked_ns)  # noqa: E731
        fed.world.command(node, hold)
    fed.world.run(0.5)
    return made.entry


def holders(fed):
    """What the nodes that run have as the lock's value."""
    entries = [node.core.replication.store.entry(LOCK) for node in fed.world.nodes.values() if node.alive]
    return {entry.value if entry is not None else None for entry in entries}


def ends_after_s(fed):
    assert holders(fed) != {None}
    return 0.5 + fed.world.run_until(lambda: holders(fed) == {None}, 60)


@pytest.mark.slow
def test_a_key_ends_everywhere_when_its_time_is_over_and_not_before(fed):
    entry = take(fed, "r-us", ttl=5)
    assert (entry.holder, entry.pool) == ("", "global")
    assert entry.expires is not None
    assert 5 <= ends_after_s(fed) < 5.4


@pytest.mark.slow
def test_a_key_ends_in_time_though_its_writer_and_the_first_voter_are_gone(fed):
    take(fed, "r-us", ttl=5)
    fed.world.crash("r-us")
    assert 5 <= ends_after_s(fed) < 5 + TURN_S + SLACK_S


@pytest.mark.slow
def test_an_ephemeral_key_stays_while_its_node_lives_and_nobody_sees_it_renewed(fed):
    entry = take(fed, "r-us", ephemeral=True)
    revision = fed.world.nodes["c-eu-1-1"].core.replication.store.revision
    fed.world.run(3 * SESSION_S)
    assert holders(fed) == {"r-us"}
    now = fed.world.nodes["g"].core.replication.get("lock", "federation")
    assert (now.version, now.index, now.holder) == (entry.version, entry.index, "r-us")
    assert fed.world.nodes["c-eu-1-1"].core.replication.store.revision == revision
    fed.world.crash("r-us")
    assert SESSION_S * 2 / 3 - 1 <= ends_after_s(fed) < SESSION_S + TURN_S + SLACK_S


@pytest.mark.slow
def test_an_ephemeral_key_ends_soon_after_its_node_left(fed):
    take(fed, "r-us", ephemeral=True)
    fed.world.leave("r-us")
    assert ends_after_s(fed) < TURN_S + SLACK_S


@pytest.mark.slow
def test_an_ephemeral_key_does_not_outlive_a_restart(fed):
    take(fed, "r-us", ephemeral=True)
    fed.world.crash("r-us")
    fed.world.start("r-us")
    assert ends_after_s(fed) < TURN_S + SLACK_S + 2


def test_an_ephemeral_key_with_a_time_ends_at_that_time(fed):
    take(fed, "r-us", ttl=22, ephemeral=True)
    assert 22 <= ends_after_s(fed) < 22 + SLACK_S


@pytest.mark.slow
def test_a_holder_that_lost_the_key_renews_it_no_more(fed):
    core = fed.world.nodes["r-us"].core
    entry = take(fed, "r-us", ephemeral=True)
    before = core.plugin_features["locks"].leases._mine[LOCK]
    take(fed, "r-eu")
    fed.world.run(2 * SESSION_S)
    assert holders(fed) == {"r-eu"}
    core.plugin_features["locks"].leases._renewed(LOCK, before, fed.world.now_ns, ReadReady())  # a late answer
    assert core.plugin_features["locks"].leases.due_ns == NEVER_NS
    with pytest.raises(ConflictError, match="the lease has ended"):
        core.plugin_features["locks"].leases.renew(print, "federation", "lock", entry.index)
    with pytest.raises(UnavailableError, match="has not replicated to this node yet"):
        core.plugin_features["locks"].leases.renew(print, "federation", "lock", 1 << 60)


RENEWED = DecisionMade(Decided("p", "lock", b"", "r-us", "committed", {}, 9), applied=True)
OVERTAKEN = DecisionMade(Decided("p", "lock", b"", "r-us", "rejected", {}, 9), applied=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "wait_ns"),
    [(RENEWED, RENEW_NS), (OVERTAKEN, TRY_NS), (NoQuorumError(""), TRY_NS), (None, TRY_NS)],
    ids=["renewed", "overtaken", "no quorum", "no answer"],
)
def test_a_lease_is_renewed_at_leisure_and_sooner_if_the_last_try_failed(fed, monkeypatch, answer, wait_ns):
    take(fed, "r-us", ephemeral=True)
    core, asked_ns = fed.world.nodes["r-us"].core, []

    def renew(answered, *_):
        asked_ns.append(core.state.now_ns)
        if answer is not None:
            answered(answer)

    monkeypatch.setattr(core.plugin_features["locks"].leases, "renew", renew)
    fed.world.run(2 * SESSION_S)
    assert len(asked_ns) >= 5
    assert all(wait_ns <= after - before <= wait_ns + CHECK_NS for before, after in pairwise(asked_ns))


@pytest.mark.slow
def test_a_node_below_the_pool_that_decides_renews_through_the_hubs_above(fed):
    asked = []

    def answer(invoke):
        call = msgspec.json.decode(invoke.payload, type=StateCall)
        asked.append(call)

        def renew(core, answer):
            core.plugin_features["locks"].leases.renew(answer, call.scope, call.key, call.index)

        fed.world.later(0.001, lambda: fed.world.ask("r-us", renew))
        return "", b"null"

    fed.world.nodes["r-us"].handlers["mpreg.state"] = answer
    entry = take(fed, "c-us-1-1", at="r-us", ephemeral=True)
    fed.world.run(3 * SESSION_S)
    assert holders(fed) == {"c-us-1-1"}
    assert {(call.verb, call.key, call.index) for call in asked} == {("renew", "lock", entry.index)}
    fed.world.crash("c-us-1-1")
    assert ends_after_s(fed) < SESSION_S + TURN_S + SLACK_S


@pytest.mark.slow
def test_a_holder_that_writes_its_key_anew_keeps_it_whatever_the_answers_about_the_write_before_say(fed):
    me = fed.world.nodes["r-us"].core
    first, asked_ns = take(fed, "r-us", ephemeral=True), fed.world.now_ns
    full, lease = LOCK, me.leases.lease(None, ephemeral=True)
    before = me.plugin_features["locks"].leases._mine[full]
    second = take(fed, "r-us", ephemeral=True)
    me.plugin_features["locks"].leases._renewed(full, before, asked_ns, ConflictError("the lease has ended"))
    me.plugin_features["locks"].leases.hold(first, lease, asked_ns)
    assert me.plugin_features["locks"].leases._mine[full].entry.index == second.index
    fed.world.run(3 * SESSION_S)
    assert holders(fed) == {"r-us"}


@pytest.mark.parametrize(
    ("ttl_s", "pool", "term_s"),
    [(5, "", 5), (100, "", 100), (0, "global", SESSION_S), (5, "global", 5), (100, "global", SESSION_S)],
)
def test_a_key_ends_after_its_time_and_an_ephemeral_one_after_a_session_at_the_latest(ttl_s, pool, term_s):
    assert term_ns(Lease("a", 1, pool=pool, ttl_ms=ttl_s * 1000)) == term_s * NS_PER_S


@pytest.mark.slow
def test_a_node_knows_the_keys_that_it_renews_and_who_holds_a_key(fed):
    cores = {node: fed.world.nodes[node].core for node in ("r-us", "r-eu")}

    def holders():
        return [holder_of(core.replication.store.state(LOCK)) for core in cores.values()]

    assert holders() == ["", ""]
    entry = take(fed, "r-us", ephemeral=True)
    assert [core.plugin_features["locks"].leases.mine() for core in cores.values()] == [[entry], []]
    assert holders() == ["r-us", "r-us"]
    take(fed, "r-us")
    assert holders() == ["", ""]


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["no answer", "full"])
def test_the_end_of_a_key_is_proposed_again_until_it_is_decided(fed, monkeypatch, trouble):
    take(fed, "r-us", ttl=5)
    asked = Counter()
    with monkeypatch.context() as patch:
        for node in ("g", "r-us", "r-eu"):
            state = fed.world.nodes[node].core.state
            if trouble == "full":
                patch.setattr(state, "settings", replace(state.settings, proposals_max=0))
            machine = state.stack_of("global").consensus.machine
            patch.setattr(machine, "on_proposal", lambda now_ns, proposal: asked.update([proposal.proposer]) or ())
        fed.world.run(9)
        assert holders(fed) == {"r-us"}
    assert max(asked.values(), default=0) == (2 if trouble == "no answer" else 0)
    assert ends_after_s(fed) < (TRY_NS + decisions.GRACE_NS) / NS_PER_S + SLACK_S
