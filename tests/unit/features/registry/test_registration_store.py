"""A hub's registry: who may register, what is found by service, and who is dropped when it is not heard of."""

from math import nan

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from registered import Registered

from mpreg_core.api.clusters import Cluster, Coordinates
from mpreg_core.contracts.events import ClusterChanged
from mpreg_core.errors import ConflictError, InvalidInputError, NotFoundError, UnavailableError
from mpreg_core.units import NEVER_NS, NS_PER_S

TTL_NS = 1_000


def cluster(name: str, *services: str, node: str = "", load: float = 0.0, ttl_ns: int | None = None) -> Cluster:
    ttl = None if ttl_ns is None else ttl_ns / NS_PER_S
    return Cluster(id=name, services=services or ("web",), node=node or f"node-{name}", load=load, ttl=ttl)


@pytest.fixture
def hub() -> Registered:
    return Registered()


def test_a_registered_cluster_is_known_under_its_hub_and_region(hub: Registered) -> None:
    kept = hub.registrations.register(cluster("c1", "web", "api", "web"))
    assert hub.told() == [ClusterChanged("c1", "registered")]
    assert (kept.hub, kept.region, kept.services) == ("hub-1", "eu", ("api", "web"))
    assert hub.registrations.get("c1") == kept
    assert hub.registrations.known() == [kept]


def test_the_same_place_may_describe_itself_anew(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", "old", "web"))
    hub.told()
    kept = hub.registrations.register(cluster("c1", "web", "new"))
    assert hub.told() == [ClusterChanged("c1", "updated")]
    assert hub.registrations.known() == [kept]
    assert kept.services == ("new", "web")


@pytest.mark.parametrize(
    ("first", "second", "names"),
    [
        (cluster("c1", node="n1"), cluster("c1", node="n2"), ("node n1", "node n2")),
        (
            Cluster(id="c1", services=("web",), endpoints=("http://a",)),
            Cluster(id="c1", services=("web",), endpoints=("http://b", "http://c")),
            ("endpoints http://a", "endpoints http://b, http://c"),
        ),
        (cluster("c1", node="n1"), Cluster(id="c1", services=("web",)), ("node n1", "endpoints none")),
    ],
)
def test_one_id_from_two_places_is_refused_and_both_are_named(
    first: Cluster, second: Cluster, names: tuple[str, str], hub: Registered
) -> None:
    held = hub.registrations.register(first)
    with pytest.raises(ConflictError) as caught:
        hub.registrations.register(second)
    for name in ("'c1'", "hub-1", *names):
        assert name in str(caught.value)
    assert hub.registrations.get("c1") == held


def test_a_full_hub_takes_no_more_and_says_where_the_limit_is(hub: Registered) -> None:
    for name in ("c1", "c2", "c3"):
        hub.registrations.register(cluster(name))
    with pytest.raises(UnavailableError, match=r"hub-1.*at most 3 instances \(hubs.max_clusters\)"):
        hub.registrations.register(cluster("c4"))
    hub.registrations.register(cluster("c3", load=0.5))
    hub.registrations.deregister("c1")
    hub.registrations.register(cluster("c4"))


def test_a_deregistered_cluster_is_gone(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", ttl_ns=TTL_NS))
    hub.told()
    hub.registrations.deregister("c1")
    assert hub.told() == [ClusterChanged("c1", "deregistered")]
    assert hub.registrations.known() == []
    for gone in (hub.registrations.get, hub.registrations.deregister, hub.registrations.heartbeat):
        with pytest.raises(NotFoundError, match="'c1'"):
            gone("c1")
    assert hub.expired(TTL_NS) == []


def test_a_cluster_that_is_not_heard_of_expires(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", ttl_ns=TTL_NS))
    hub.at(10).register(cluster("c2", ttl_ns=TTL_NS))
    assert hub.registrations._expiry.due_ns == TTL_NS
    assert hub.expired(TTL_NS - 1) == []
    assert hub.expired(TTL_NS + 10) == ["c1", "c2"]
    assert hub.registrations.known() == []
    assert hub.registrations._expiry.due_ns == NEVER_NS


def test_a_heartbeat_begins_the_time_to_live_anew(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", ttl_ns=TTL_NS))
    hub.told()
    kept = hub.at(600).heartbeat("c1")
    assert hub.told() == []
    assert hub.expired(TTL_NS) == []
    assert hub.registrations._expiry.due_ns == 600 + TTL_NS
    assert hub.registrations.get("c1") == kept
    assert hub.expired(600 + TTL_NS) == ["c1"]


def test_a_heartbeat_brings_load_and_status(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", load=0.5, ttl_ns=TTL_NS))
    hub.told()
    kept = hub.at(1).heartbeat("c1", load=0.0, status="degraded")
    assert hub.told() == [ClusterChanged("c1", "updated")]
    assert (kept.load, kept.status) == (0.0, "degraded")
    kept = hub.at(2).heartbeat("c1", load=0.7)
    assert (kept.load, kept.status) == (0.7, "degraded")
    for wrong in ({"load": nan}, {"load": -0.1}, {"status": "fine"}):
        with pytest.raises(InvalidInputError, match="cluster c1"):
            hub.at(900).heartbeat("c1", **wrong)
    assert hub.expired(2 + TTL_NS) == ["c1"]


def test_a_cluster_without_a_time_to_live_stays(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", ttl_ns=TTL_NS))
    hub.registrations.register(cluster("c1"))
    hub.at(5).heartbeat("c1")
    assert hub.expired(1 << 60) == []
    assert hub.registrations._expiry.due_ns == NEVER_NS
    assert len(hub.registrations.known()) == 1


@pytest.mark.slow
def test_clusters_that_come_and_go_leave_nothing_behind() -> None:
    hub = Registered(capacity=10)
    for n in range(1_000):
        hub.at(n).register(cluster(f"c{n}", ttl_ns=TTL_NS))
        if n >= 5:
            hub.registrations.deregister(f"c{n - 5}")
    assert len(hub.expired(1_000 + TTL_NS)) == 5
    assert hub.registrations._expiry.due_ns == NEVER_NS
    assert not hub.registrations._expiry._due


Steps = st.lists(
    st.tuples(st.sampled_from("abc"), st.sampled_from(["register", "beat", "drop", "wait"]), st.integers(0, 700))
)


@pytest.mark.slow
@settings(deadline=None)
@given(Steps)
def test_the_registry_agrees_with_a_plain_table(steps: list[tuple[str, str, int]]) -> None:
    hub, expires, now = Registered(), dict[str, int](), 0
    for name, action, passed_ns in steps:
        now += passed_ns
        assert set(hub.expired(now)) == {each for each, at in expires.items() if at <= now}
        expires = {each: at for each, at in expires.items() if at > now}
        if action == "register":
            hub.at(now).register(cluster(name, ttl_ns=TTL_NS))
            expires[name] = now + TTL_NS
        elif name in expires and action == "beat":
            hub.at(now).heartbeat(name)
            expires[name] = now + TTL_NS
        elif name in expires and action == "drop":
            hub.registrations.deregister(name)
            del expires[name]
        assert sorted(expires) == [each.id for each in hub.registrations.known()]
        deadline = hub.registrations._expiry.due_ns
        assert deadline <= min(expires.values(), default=NEVER_NS)


def test_a_hub_without_a_place_of_its_own_takes_clusters_that_have_one(hub: Registered) -> None:
    placed = hub.registrations.register(replace(cluster("c1"), coordinates=Coordinates(50, 8)))
    assert hub.registrations.known() == [placed]


def test_a_wrong_description_changes_nothing(hub: Registered) -> None:
    held = hub.registrations.register(cluster("c1"))
    for wrong in (replace(held, load=nan), cluster("c2", ttl_ns=0)):
        with pytest.raises(InvalidInputError):
            hub.registrations.register(wrong)
    assert hub.registrations.known() == [held]


def test_a_check_changes_status_and_error_and_says_which(hub: Registered) -> None:
    held = hub.registrations.register(cluster("c1"))
    sick = replace(held, status="degraded", check_error="refused")
    hub.told()
    for judged in (sick, sick, replace(sick, check_error="timeout")):
        hub.registrations.record_check(judged)
    assert hub.told() == [ClusterChanged("c1", "updated", "degraded", "refused"), ClusterChanged("c1", "updated")]
    assert hub.registrations.get("c1").check_error == "timeout"


@pytest.mark.slow
@settings(deadline=None)
@given(Steps)
def test_the_records_of_all_that_changed_bring_the_registry_back(steps: list[tuple[str, str, int]]) -> None:
    registry, records = Registered().registrations, []
    for name, action, number in steps:
        known = {each.id for each in registry.known()}
        if action == "register":
            registry.register(cluster(name, f"s{number}"))
        elif name in known and action == "beat":
            registry.heartbeat(name, status=("healthy", "degraded")[number % 2])
        elif name in known and action == "drop":
            registry.deregister(name)
        if number % 2:
            records.append(registry.excerpt(registry.unsaved))
            registry.unsaved.clear()
    again = Registered().registrations
    for record in [*records, registry.excerpt(registry.unsaved)]:
        again.restore(record)
    assert again.known() == registry.known()
    whole = Registered(capacity=1).registrations
    whole.restore(registry.excerpt(registry.held_keys()))
    assert whole.known() == registry.known()


@pytest.mark.slow
def test_a_load_alone_is_not_worth_a_record_and_a_status_is(hub: Registered) -> None:
    hub.registrations.register(cluster("c1"))
    hub.registrations.unsaved.clear()
    hub.at(1).heartbeat("c1", load=0.5)
    assert not hub.registrations.unsaved
    hub.at(1).heartbeat("c1", status="degraded")
    assert list(hub.registrations.unsaved) == ["c1"]


@pytest.mark.slow
def test_a_time_to_live_begins_anew_over_a_restart(hub: Registered) -> None:
    hub.registrations.register(cluster("c1", ttl_ns=TTL_NS))
    again = Registered()
    again.at(5_000).restore(hub.registrations.excerpt(hub.registrations.held_keys()))
    assert again.registrations._expiry.due_ns == 5_000 + TTL_NS
    assert again.expired(5_000 + TTL_NS) == ["c1"]
