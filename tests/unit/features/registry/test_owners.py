"""Registrations that belong to a node, several checks, and maintenance."""

import pytest
from services import Services

from mpreg_core import Cluster, ClusterRefused, ConflictError, HealthCheck, InvalidInputError, NotFoundError
from mpreg_core.api.clusters import NODE_SERVICE
from mpreg_node.features.shared.tables import Table

HUB, NODE = "l-us-1", "c-1"
PORT = HealthCheck(id="port", address="tcp://localhost:80", interval=1)
BEAT = HealthCheck(id="beat", ttl=20, status="healthy")
TAGS = {f"traefik.http.routers.r{number}.rule": "x" * 400 for number in range(40)}


class Registry(Services):
    def do(self, node, verb, *arguments, **named):
        self.world.command(node, lambda core: getattr(core.registrations, verb)(*arguments, **named))
        self.world.run(0.2)

    def add(self, node, *checks, **more):
        fields = {"id": "app", "services": ("pay",), "endpoints": ("http://app",), "owner": node, "checks": checks}
        self.do(node, "register", Cluster(**fields | more))

    def copies(self):
        """The registration at each live hub that has it."""
        hubs = (it for it in self.world.nodes.values() if it.alive and not it.id.startswith("c-"))
        return {it.id: it.core.registrations.get("app") for it in hubs if "app" in it.core.registrations.held_keys()}

    def statuses(self):
        return [it.status for it in self.copies().values()]

    def becomes(self, *statuses, within_s=15):
        took_s = self.world.run_until(lambda: self.statuses() == list(statuses), within_s)
        assert self.statuses() == list(statuses)
        return took_s

    def is_served(self):
        self.world.run(1)
        return not self.fed.request("l-eu-1", "pay").reply.code


@pytest.fixture
def pay(federation):
    return Registry(federation)


@pytest.mark.slow
def test_instance_fails_and_returns_with_its_owner(pay):
    pay.add(NODE, tags=TAGS)
    assert pay.is_served()
    pay.world.crash(NODE)
    assert pay.becomes("unhealthy") < 6
    assert (pay.copies()[HUB].check_error, pay.is_served()) == ("its node c-1 has failed", False)
    pay.world.start(NODE)
    pay.becomes("healthy")
    assert (pay.copies()[HUB].tags, pay.is_served()) == (TAGS, True)


@pytest.mark.slow
def test_no_hub_takes_over_what_a_hub_owns(pay):
    pay.add("l-us-2")
    pay.world.crash("l-us-2")
    pay.world.run(10)
    assert (pay.copies(), pay.is_served()) == ({}, False)


@pytest.mark.slow
def test_instance_follows_its_owner_to_the_next_hub_and_back(pay):
    pay.add(NODE, PORT)
    pay.world.crash(HUB)
    pay.becomes("healthy")
    assert pay.is_served()
    pay.world.start(HUB)
    assert pay.world.run_until(lambda: list(pay.copies()) == [HUB], 120) < 120
    pay.do(NODE, "deregister", "app")
    assert not pay.copies()


@pytest.mark.slow
@pytest.mark.parametrize("has_crashed", [True, False])
def test_regional_hub_lists_instances_whose_owner_has_no_hub_left(pay, has_crashed):
    pay.add(NODE, tags=TAGS)
    for hub in [it for it in pay.world.nodes if it.startswith("l-") and it != HUB]:
        pay.world.crash(hub)
    pay.world.run(15)
    if has_crashed:
        pay.world.crash(HUB)
    else:
        pay.world.leave(HUB)
        pay.world.run(50)
        assert pay.statuses() == ["healthy"]
    pay.world.run(15)
    assert {hub: (it.status, it.tags) for hub, it in pay.copies().items()} == {"r-us": ("degraded", TAGS)}
    pay.world.start(HUB)
    assert pay.world.run_until(lambda: "r-us" not in pay.copies(), 30) < 30
    assert pay.statuses() == ["healthy"]


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"check": PORT.address}, {"checks": [PORT]}])
def test_polled_instance_must_pass_after_a_restart_of_its_owner(pay, fields):
    pay.add(NODE, **fields)
    pay.world.run(2)
    pay.world.crash(NODE)
    assert pay.world.start(NODE).core.registrations.get("app").status == "unhealthy"
    pay.world.run(3)
    assert pay.statuses() == ["healthy"]


@pytest.mark.slow
def test_regional_hub_reports_an_instance_that_it_cannot_list(pay):
    pay.add(NODE)
    pay.add("r-us")
    for hub in ("l-us-2", "l-us-3", HUB):
        pay.world.crash(hub)
        pay.world.run(15)
    assert [it.event.owner for it in pay.world.nodes["r-us"].events if isinstance(it.event, ClusterRefused)] == [NODE]


@pytest.mark.slow
def test_removed_instance_of_a_failed_owner_stays_removed(pay):
    pay.add(NODE)
    pay.world.crash(NODE)
    pay.becomes("unhealthy")
    pay.do(HUB, "deregister", "app")
    pay.world.run(12)
    assert not pay.copies()


@pytest.mark.slow
def test_only_the_owner_runs_checks_and_knows_their_headers(pay):
    pay.world.nodes[HUB].checks["app"] = "refused"
    pay.add(NODE, HealthCheck(id="web", address="http://localhost/", interval=1, headers=(("Authorization", "x"),)))
    pay.world.run(4)
    assert [(it.status, it.headers) for it in pay.copies()[HUB].checks] == [("healthy", ())]
    pay.world.nodes[NODE].checks["app"] = "refused"
    assert pay.becomes("unhealthy") < 1.5


@pytest.mark.slow
def test_worst_check_decides_and_survives_a_new_registration(pay):
    pay.add(NODE, PORT, BEAT)
    pay.becomes("healthy")
    pay.do(NODE, "heartbeat", "app", status="degraded", check="beat", output="slow")
    pay.world.run(10)
    pay.add(NODE, PORT, BEAT.definition(), tags={"version": "2"})
    assert (pay.statuses(), pay.copies()[HUB].check_error) == (["degraded"], "check beat: slow")
    assert pay.becomes("unhealthy") < 10
    assert pay.copies()[HUB].checks[1].output == "TTL expired (last output before timeout follows): slow"
    with pytest.raises(NotFoundError, match=r"no check 'bet' \(known: port, beat\)"):
        pay.core(NODE).registrations.heartbeat("app", check="bet")
    with pytest.raises(InvalidInputError, match="which is polled"):
        pay.core(NODE).registrations.heartbeat("app", check="port")


@pytest.mark.slow
def test_thresholds_count_results_in_a_row(pay):
    limits = {"successes_before_healthy": 3, "failures_before_degraded": 2, "failures_before_unhealthy": 4}
    pay.add(NODE, HealthCheck(id="port", address=PORT.address, interval=1, **limits))
    pay.becomes("healthy")
    pay.world.nodes[NODE].checks["app"] = "refused"
    assert [round(pay.becomes(it)) for it in ("degraded", "unhealthy")] == [2, 2]
    pay.world.nodes[NODE].checks.clear()
    assert round(pay.becomes("healthy")) == 3


@pytest.mark.slow
@pytest.mark.parametrize(("down_s", "status"), [(1, "healthy"), (25, "unhealthy")])
def test_ttl_runs_on_while_its_owner_is_down(pay, down_s, status):
    pay.add(NODE, BEAT)
    pay.world.run(18)
    pay.do(NODE, "heartbeat", "app", check="beat")
    pay.world.crash(NODE)
    pay.world.run(down_s)
    pay.world.start(NODE)
    pay.world.run(4)
    assert [it.status for it in pay.copies()[HUB].checks] == [status]


@pytest.mark.slow
def test_instance_is_removed_after_an_unbroken_unhealthy_time(pay):
    pay.add(NODE, HealthCheck(id="beat", ttl=2, deregister_after=5))
    pay.world.run(4)
    pay.do(NODE, "heartbeat", "app", check="beat")
    assert round(pay.becomes()) == 7


@pytest.mark.slow
@pytest.mark.parametrize("node", [NODE, HUB])
def test_node_checks_count_for_all_its_instances(pay, node):
    pay.add(node)
    pay.add(node, HealthCheck(id="disk", ttl=60), id="machine", services=(NODE_SERVICE,))
    assert pay.copies()[HUB].check_error == "node check disk: unhealthy"
    pay.do(node, "heartbeat", "machine", check="disk")
    assert pay.statuses() == ["healthy"]
    pay.do(node, "maintenance", "machine", "kernel")
    pay.do(node, "maintenance", "app", None)
    assert pay.copies()[HUB].check_error == "its node is in maintenance: kernel"
    pay.do(node, "deregister", "machine")
    assert pay.statuses() == ["healthy"]


@pytest.mark.slow
def test_maintenance_outlasts_checks_registrations_and_takeover(pay):
    hub, fields = "l-us-2", {"owner": "", "check": "tcp://app:80", "check_interval": 1, "tags": TAGS}
    pay.add(hub, **fields)
    pay.do(hub, "maintenance", "app", "new disk")
    pay.add(hub, **fields)
    pay.do(hub, "heartbeat", "app", status="healthy")
    pay.world.crash(hub)
    pay.world.run(10)
    ((successor, guest),) = pay.copies().items()
    assert (guest.check_error, guest.tags, pay.is_served()) == ("in maintenance: new disk", TAGS, False)
    pay.do(successor, "maintenance", "app", None)
    pay.world.start(hub).handlers.update(pay.world.nodes[successor].handlers)
    pay.becomes("healthy")
    assert list(pay.copies()) == [hub]


@pytest.mark.slow
def test_fixed_result_survives_a_takeover_and_an_older_copy(pay):
    hub, passed = "l-us-2", HealthCheck(id="ping", status="healthy", output="1 ms")
    pay.add(hub, passed, owner="")
    (copy,) = pay.core(HUB).registrations.copies("app")
    assert copy.instance.checks == (passed,)
    pay.add(hub, HealthCheck(id="ping", status="unhealthy"), owner="")
    pay.do(hub, "take_back", copy.instance)
    assert pay.statuses() == ["unhealthy"]


@pytest.mark.slow
def test_owner_replaces_a_registration_without_one(pay):
    pay.add("l-us-2", owner="")
    pay.add(NODE)
    assert {hub: it.owner for hub, it in pay.copies().items()} == {HUB: NODE}
    with pytest.raises(ConflictError, match="taken by owner c-1"):
        pay.core(HUB).registrations.register(Cluster(id="app", services=("pay",), endpoints=("http://app",)))


@pytest.mark.slow
def test_taken_id_is_reported_once_and_listed_when_free(pay):
    pay.add(NODE)
    pay.add("c-2")
    pay.world.run(12)
    assert [it.event.owner for it in pay.world.nodes[HUB].events if isinstance(it.event, ClusterRefused)] == ["c-2"]
    pay.do(NODE, "deregister", "app")
    pay.world.run(6)
    assert pay.copies()[HUB].owner == "c-2"


@pytest.fixture
def sent(monkeypatch):
    """The bytes of the rows that each node receives."""
    sizes, on_rows = {}, Table.on_rows

    def counting(table, stack, source, message):
        size = sum(len(key) + len(row or b"") for key, row in message.rows.items())
        sizes[table._state.id] = sizes.get(table._state.id, 0) + size
        on_rows(table, stack, source, message)

    monkeypatch.setattr(Table, "on_rows", counting)
    return sizes


@pytest.mark.slow
@pytest.mark.parametrize(("node", "owner"), [(NODE, NODE), (HUB, HUB), (HUB, "")])
def test_change_of_health_sends_no_tags(pay, sent, node, owner):
    pay.add(node, BEAT, tags=TAGS, owner=owner)
    assert {hub for hub, size in sent.items() if size > 500} <= ({HUB} if owner else {"r-us", "l-us-2", "l-us-3"})
    sent.clear()
    pay.do(node, "heartbeat", "app", status="unhealthy", check="beat")
    assert 0 < max(sent.values()) < 400


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"owner": "c-2"}, "expected this node, c-1, got c-2"),
        ({"checks": [BEAT, BEAT]}, "distinct ids"),
        ({"checks": [{"id": "a"}]}, "a `HealthCheck`"),
        ({"checks": [HealthCheck(id="a", ttl="3")]}, "documented types"),
        ({"checks": [HealthCheck(id="a", ttl=3, address="tcp://a:1")]}, "none beside an address"),
        ({"checks": [HealthCheck(id="a", headers=(("A", "b\r\nC: d"),))]}, "on one line"),
        ({"checks": [HealthCheck(id="a", address="command:true")]}, "check_commands"),
        ({"tags": {"a": "x" * 140_000}}, "at most 131072 bytes"),
    ],
)
def test_invalid_registration_is_refused(federation, fields, words):
    fed = federation(1)
    fed.add("g", "global", "us", None)
    fed.add(NODE, "cluster", "us", "g")
    with pytest.raises(InvalidInputError, match=words):
        fed.world.nodes[NODE].core.registrations.register(
            Cluster(**{"id": "a", "services": ["a"], "owner": NODE} | fields)
        )
