"""What a scope means at each node of the tree, and what a node says of keys that it does not have there."""

import pytest
from fleets import formed

from mpreg_core.errors import InvalidInputError, NotFoundError, UnavailableError
from mpreg_core.limits import KEY_BYTES_MAX
from mpreg_node.crdt.keys import full_key, read_path
from mpreg_testkit.sim.world import address_of


@pytest.fixture
def fed(federation):
    return formed(federation)


def core(fed, node):
    return fed.world.nodes[node].core


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "scope", "pool", "above"),
    [
        ("g", "pool", "global", None),
        ("g", "federation", "global", None),
        ("r-eu", "pool", "regional:eu", None),
        ("r-eu", "region", "regional:eu", None),
        ("r-eu", "federation", "global", None),
        ("l-eu-1", "pool", "local:l-eu-1", None),
        ("l-eu-1", "region", "regional:eu", None),
        ("l-eu-1", "federation", "global", "global"),
        ("c-eu-1-1", "pool", "local:l-eu-1", None),
        ("c-eu-1-1", "region", "regional:eu", "regional"),
        ("c-eu-1-1", "federation", "global", "global"),
    ],
)
def test_a_scope_means_one_pool_which_decides_here_or_above(fed, node, scope, pool, above):
    scopes = core(fed, node).replication.scopes
    assert (scopes.full(scope).pool, scopes.above(scope)) == (pool, above)
    fed.world.command(node, lambda core: core.replication.put("k", 1, scope, None, None))
    assert core(fed, node).replication.get("k", scope).pool == pool


@pytest.mark.slow
def test_a_global_hub_refuses_the_scope_region_on_every_way(fed):
    replication, decisions = core(fed, "g").replication, core(fed, "g").decisions
    for act in (
        lambda: replication.put("k", 1, "region", None, None),
        lambda: replication.get("k", "region"),
        lambda: replication.list("", "region"),
        lambda: replication.changes(0, "", "region"),
        lambda: decisions.propose(print, "region", "k", 1, 10**9),
        lambda: decisions.read(print, "region", 10**9),
    ):
        with pytest.raises(InvalidInputError, match="the global hub g is in no region's pool") as refused:
            act()
        assert (refused.value.retryable, refused.value.definite) == (False, True)


@pytest.mark.slow
def test_without_any_hub_above_nobody_can_decide_for_the_federation(federation):
    alone = federation()
    alone.add("l", "local", "eu", None)
    with pytest.raises(InvalidInputError, match=r"set node\.parent_hub, use scope pool"):
        core(alone, "l").replication.scopes.above("federation")
    assert core(alone, "l").replication.scopes.above("pool") is None


@pytest.mark.parametrize("known", [{"parent": "nobody"}, {"parent": None, "seeds": (address_of("nobody"),)}])
def test_a_node_whose_hub_is_not_there_yet_would_ask_above_all_the_same(federation, known):
    waiting = federation()
    waiting.add("l", "local", "eu", **known)
    assert core(waiting, "l").replication.scopes.above("federation") == "global"


@pytest.mark.slow
def test_a_guest_in_another_region_does_not_decide_for_that_one(fed):
    fed.add("l-eu-3", "local", "eu", "r-us")
    assert fed.world.run_until(lambda: core(fed, "l-eu-3").state.parent == "r-us", 10) < 10
    with pytest.raises(UnavailableError, match="has its hub r-us in region us"):
        core(fed, "l-eu-3").replication.scopes.above("region")


@pytest.mark.slow
def test_a_key_that_is_not_there_is_said_to_be_where_it_is_known(fed):
    fed.world.command("l-eu-1", lambda core: core.replication.put("k", 1, "pool", None, None))
    fed.world.command("l-eu-1", lambda core: core.replication.put("k", 2, "region", None, None))
    fed.world.run(2)
    found = "there is no key 'k' in scope federation (global); it exists in "
    for node, places in (
        ("l-eu-1", "scope pool (local:l-eu-1) and scope region (regional:eu)"),
        ("c-eu-1-1", "scope pool (local:l-eu-1) and scope region (regional:eu)"),
        ("r-eu", "scope region (regional:eu)"),
    ):
        with pytest.raises(NotFoundError) as told:
            core(fed, node).replication.get("k", "federation")
        assert (told.value.message, told.value.where) == (found + places, "k")
    with pytest.raises(NotFoundError, match=r"scope pool \(global\); this node knows it in no other scope"):
        core(fed, "g").replication.delete("k", "pool", None)


@pytest.mark.slow
def test_a_node_knows_which_scopes_are_cut_off_by_the_loss_of_hubs_above_it(fed):
    """Without `r-eu` the nodes below it are guests of `r-us`, which is in another region's pool."""
    fed.add("lost", "local", "eu", "nobody")
    fed.add("alone", "local", "eu", None)

    def cut_off(scope):
        nodes = ("r-eu", "l-eu-1", "c-eu-1-1", "lost", "alone")
        return [
            node for node in nodes if fed.world.nodes[node].alive and core(fed, node).replication.scopes.cut_off(scope)
        ]

    def found():
        return {scope: cut_off(scope) for scope in ("pool", "region", "federation")}

    assert found() == {"pool": [], "region": ["lost"], "federation": ["lost"]}
    fed.world.crash("g")
    fed.world.run(15)
    assert found() == {"pool": [], "region": ["lost"], "federation": ["r-eu", "l-eu-1", "c-eu-1-1", "lost"]}
    fed.world.start("g")
    fed.world.run(15)
    fed.world.crash("r-eu")
    fed.world.run(15)
    assert found() == {"pool": [], "region": ["l-eu-1", "c-eu-1-1", "lost"], "federation": ["lost"]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scope", "domain", "pools"),
    [
        ("federation", "", ["local:l-us-1", "regional:us", "global"]),
        ("region", "us", ["local:l-us-1", "regional:us"]),
        ("region", "eu", []),
        ("pool", "local:l-us-1", ["local:l-us-1"]),
        ("pool", "regional:us", ["regional:us"]),
        ("pool", "local:other", []),
    ],
)
def test_the_keys_of_a_domain_are_held_in_the_pools_that_are_part_of_it(fed, scope, domain, pools):
    stacks = [*core(fed, "l-us-1").state.lowest_first(), core(fed, "g").state.own_pool()]
    scopes = core(fed, "l-us-1").replication.scopes
    assert [stack.pool for stack in stacks if scopes.belongs(stack, full_key(scope, domain, "k"))] == pools


@pytest.mark.slow
def test_a_node_holds_the_keys_of_its_pools_its_region_and_the_federation(fed):
    def domains(node):
        return [(full.scope, full.domain) for full in core(fed, node).replication.scopes.everywhere("k")]

    assert {node: domains(node) for node in ("g", "r-us", "c-us-1-1")} == {
        "g": [("pool", "global"), ("federation", "")],
        "r-us": [("pool", "regional:us"), ("pool", "global"), ("region", "us"), ("federation", "")],
        "c-us-1-1": [("pool", "local:l-us-1"), ("region", "us"), ("federation", "")],
    }


@pytest.mark.parametrize("path", ["no domain", "/" + "a" * KEY_BYTES_MAX, "/" + "ä" * (KEY_BYTES_MAX // 2)])
def test_a_path_from_outside_has_a_domain_and_a_bound_of_bytes(path):
    with pytest.raises(ValueError, match="expected a domain"):
        read_path("pool", path)
