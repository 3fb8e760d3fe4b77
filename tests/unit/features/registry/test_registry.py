"""What a node says that it serves, and what it knows of what others do."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import ClusterChanged
from mpreg_core.errors import ConflictError, InvalidInputError, NotFoundError
from mpreg_core.units import NEVER_NS
from mpreg_node.api.views import NodeViews
from mpreg_node.features.registry import registry as registry_module
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.registry.registry import ServiceRecord, read_service_record, service_item
from mpreg_testkit.sim.world import address_of

NODE, HUB = "c-us-1-1", "l-us-1"


@pytest.fixture
def fed(federation):
    return formed(federation, hubs=1)


def registry(fed, node=HUB):
    return fed.world.nodes[node].core.registry


def live(fed, service="pay", at=HUB):
    return sum(group.live for group in fed.world.nodes[at].core.directory.groups(service))


def do(fed, node, name, *arguments):
    fed.world.command(node, lambda core: getattr(core.registry, name)(*arguments))


def at_hub(fed, name, *arguments):
    fed.world.command(HUB, lambda core: getattr(core.registrations, name)(*arguments))


def shop(**more):
    return Cluster(**{"id": "shop", "services": ("pay",), "endpoints": ("http://shop/",), **more})


@pytest.mark.slow
def test_a_service_ends_when_neither_the_node_nor_its_clients_serve_it(fed):
    do(fed, NODE, "serve", "pay")
    do(fed, NODE, "serve", "pay", LocalInstance("host:1", "billing", "client"))
    fed.world.run(1)
    assert live(fed) == 2
    do(fed, NODE, "unserve", "pay")
    fed.world.run(1)
    assert live(fed) == 1
    do(fed, NODE, "unserve", "pay")
    do(fed, NODE, "unserve", "pay", "host:1")
    do(fed, NODE, "unserve", "never")
    fed.world.run(1)
    assert live(fed) == 0
    assert registry(fed, NODE).own_instance() is None


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("lives", "sequence"), [(0, 1_000), (9, 0)])
def test_a_node_that_never_served_anything_corrects_whoever_says_that_it_does(fed, lives, sequence):
    life = fed.world.nodes[NODE].core.state.incarnation + lives
    assert fed.world.nodes[HUB].core.state.own_pool().items.get(f"c/{NODE}") is None, "there is nothing to say"
    false = ServiceRecord(NODE, life, sequence, Cluster(id=NODE, services=("pay",), node=NODE))
    fed.world.command(HUB, lambda core: core.state.own_pool().publish(service_item(false, core.state.wall_ms)))
    fed.world.run(3)
    held = fed.world.nodes[HUB].core.state.own_pool().items.get(f"c/{NODE}")
    assert read_service_record(held.payload).instance is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "bound", "value", "refusal"),
    [
        (HUB, "SERVICES_PER_NODE_MAX", 200, "at most 200 services; serve this one at another node"),
        (NODE, "RECORD_NAMES_BYTES_MAX", 131 + 199 * 7, "may take 1524 bytes; use a hub for more"),
    ],
)
def test_a_node_serves_named_services_up_to_a_bound(fed, monkeypatch, node, bound, value, refusal):
    monkeypatch.setattr(registry_module, bound, value)
    do(fed, node, "serve", "s" * 128)
    for bad in ("", "mpreg.echo", "s" * 129):
        with pytest.raises(InvalidInputError, match="expected a service of 1 to 128 characters"):
            registry(fed, node).serve(bad)
    for number in range(1, 200):
        do(fed, node, "serve", f"s{number:03}")
    with pytest.raises(InvalidInputError, match=refusal):
        registry(fed, node).serve("more")
    do(fed, node, "serve", "s001", LocalInstance("host:1", "billing", "client"))
    do(fed, node, "unserve", "s002")
    do(fed, node, "serve", "more")
    fed.world.run(1)
    assert len(fed.world.nodes["r-eu"].core.directory.services()) == 200


@pytest.mark.slow
def test_a_cluster_is_known_where_it_registered_until_it_ends(fed):
    at_hub(fed, "register", shop(ttl=5.0))
    fed.world.run(4)
    at_hub(fed, "heartbeat", "shop", None, None)
    at_hub(fed, "heartbeat", "shop", 0.5, "degraded")
    fed.world.run(4)
    (known,) = registry(fed).instances()
    assert (known.id, known.hub, known.region, known.load, known.status) == ("shop", HUB, "us", 0.5, "degraded")
    fed.world.run(2)
    at_hub(fed, "register", shop(id="other"))
    at_hub(fed, "deregister", "other")
    with pytest.raises(NotFoundError):
        fed.world.nodes[HUB].core.registrations.deregister("other")
    events = [each.event for each in fed.world.nodes[HUB].events if isinstance(each.event, ClusterChanged)]
    assert [(event.cluster, event.change) for event in events] == [
        ("shop", "registered"), ("shop", "updated"), ("shop", "expired"), ("other", "registered"),
        ("other", "deregistered"),
    ]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["g", "r-us", "r-eu", HUB])
def test_clusters_register_with_a_hub_of_any_tier_and_are_reached_from_everywhere(fed, hub):
    fed.world.nodes[hub].handlers["pay"] = lambda invoke: ("", b"1")
    fed.world.command(hub, lambda core: core.registrations.register(shop()))
    fed.world.run(1)
    for at in fed.ids:
        for target in ({}, {"node": "shop"}):
            reply = fed.request(at, "pay", **target).reply
            assert (reply.where, reply.instance) == (hub, "shop"), (at, target)
    with pytest.raises(InvalidInputError, match="instances register with a hub, this node is of tier leaf"):
        fed.world.nodes[NODE].core.registrations.register(shop())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "status"),
    [
        ({"status": "suspect"}, "healthy"),
        ({"draining": True}, "degraded"),
        ({"status": "failed"}, "unhealthy"),
        ({"status": "failed", "draining": True}, "unhealthy"),
        ({"status": "left"}, None),
    ],
)
def test_what_a_member_serves_is_as_well_as_the_member_is(fed, change, status):
    do(fed, NODE, "serve", "pay")
    fed.world.run(1)
    stack = fed.world.nodes[HUB].core.state.own_pool()
    stack.table.get(NODE).member = replace(stack.table.member(NODE), **change)
    known = {cluster.id: cluster.status for cluster in registry(fed).instances()}
    assert known.get(NODE) == status
    assert bool(live(fed)) == (status in ("healthy", "degraded"))


@pytest.mark.slow
def test_a_target_is_a_node_unless_a_cluster_that_is_no_node_has_that_name(fed):
    at_hub(fed, "register", shop())
    do(fed, NODE, "serve", "pay")
    fed.world.run(3)
    for at in (HUB, "r-us", "g"):
        found = [registry(fed, at).split_target(target) for target in (None, "shop", NODE, "r-eu", "nobody")]
        assert found == [(None, None), (None, "shop"), (NODE, None), ("r-eu", None), ("nobody", None)], at


@pytest.mark.slow
def test_no_application_answers_in_the_name_of_a_node(fed):
    """Nodes ask each other what only a node may say, such as who is an admin."""
    for node in (NODE, "g"):
        with pytest.raises(ConflictError, match="is the id of a node"):
            at_hub(fed, "register", shop(id=node))
    at_hub(fed, "register", shop())
    assert registry(fed).split_target("shop", "mpreg.recorder.is-wanted") == ("shop", None)
    with pytest.raises(InvalidInputError, match=r"not mpreg\.\*"):
        at_hub(fed, "register", shop(services=("mpreg.recorder.is-wanted",)))


@pytest.mark.slow
def test_a_name_is_located_at_the_node_that_serves_it_or_below_its_hub(fed):
    at_hub(fed, "register", shop())
    do(fed, NODE, "serve", "bill")
    do(fed, "r-eu", "serve", "pay")
    fed.world.run(3)

    def way(at, to):
        route = NodeViews(fed.world.nodes[at].core, "tcp").route(to)
        return route.next_hop, route.is_known

    assert way(HUB, "shop") == (None, True)
    assert way(HUB, "bill") == (NODE, True)
    assert not way(HUB, "nothing")[1]
    assert fed.world.nodes["g"].core.requests.locator.regions("pay") == ["eu", "us"]
    assert way("g", "shop") == ("r-us", True)
    assert way("r-eu", "pay") == (None, True)


@pytest.mark.slow
def test_a_hub_is_called_for_whichever_comes_first_an_expiry_or_a_check(fed):
    known = fed.world.nodes[HUB].core.registrations

    def next_ns():
        return min(part.due_ns for part in known.timed)

    assert next_ns() == NEVER_NS
    known.register(shop(id="b", ttl=50.0))
    expires_ns = next_ns()
    assert expires_ns == fed.world.nodes[HUB].core.state.now_ns + 50 * 10**9
    known.register(shop(check="tcp://shop:80"))
    assert next_ns() == known.checks.due.due_ns < expires_ns
    known.deregister("b")
    assert next_ns() <= expires_ns
    fed.world.nodes[HUB].core.finish()


@pytest.mark.slow
def test_an_instance_is_in_the_zone_of_its_tag_or_else_of_its_node_or_hub(federation):
    fed = federation()
    fed.add("r", "regional", "us", None)
    fed.add("l", "local", "us", "r", tags={"zone": "a"})
    fed.add("c", "cluster", "us", "l", tags={"zone": "b"})
    fed.add("d", "cluster", "us", "l")
    fed.world.run_until(fed.complete, 10)
    for node in ("c", "d"):
        do(fed, node, "serve", f"of-{node}")
    fed.world.command("l", lambda core: core.registrations.register(shop(services=("plain",))))
    fed.world.command(
        "l", lambda core: core.registrations.register(shop(id="x", services=("own",), tags={"zone": "z"}))
    )
    fed.world.run(1)
    directory = fed.world.nodes["r"].core.directory
    zones = {service: directory.groups(service)[0].zone for service in directory.services()}
    assert zones == {"of-c": "b", "of-d": "a", "plain": "a", "own": "z"}


@pytest.mark.slow
@pytest.mark.parametrize("asker", ["g", "g2", "g3", "r-us", "l-us-1", NODE])
def test_what_a_global_hub_serves_is_found_from_everywhere(federation, asker):
    fed = federation()
    fed.grow(regions=("us",), hubs=1)
    for name in ("g2", "g3"):
        fed.add(name, "global", "eu", None, seeds=(address_of("g"),))
    fed.world.run_until(fed.complete, 10)
    fed.world.nodes["g2"].handlers["pay"] = lambda invoke: ("", invoke.payload)
    do(fed, "g2", "serve", "pay")
    fed.world.run(2)
    assert fed.request(asker, "pay").reply.where == "g2"
    assert [offer.member.id for offer in fed.world.nodes["g"].core.directory.offers("pay")] == ["g2"], (
        "it is not below the regional hub"
    )
