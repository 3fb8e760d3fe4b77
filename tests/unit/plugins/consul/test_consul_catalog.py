"""Checks, maintenance, tags and external nodes in Consul's API, at real nodes."""

from contextlib import suppress

import anyio
import pytest
from applications import Application
from real_nodes import until

from mpreg_consul import filters
from mpreg_core import HealthCheck, NotFoundError

pytestmark = pytest.mark.anyio

REGISTER = "agent/service/register"
PASSING = {"TTL": "1h", "Status": "passing"}
DB = {"Node": "rds", "Address": "10.0.0.5", "NodeMeta": {"kind": "a:b"}, "Service": {"Service": "db", "Port": 5432}}


async def checks(it, service="web"):
    (entry,) = await it.get(f"health/service/{service}?consistent")
    return {check["CheckID"]: check["Status"] for check in entry["Checks"] if check["CheckID"] != "serfHealth"}


@pytest.mark.slow
async def test_registering_again_keeps_checks_and_maintenance_unless_they_are_replaced(serving):
    async with serving() as it:
        await it.put(REGISTER, {"Name": "web", "Check": PASSING, "Checks": [PASSING]})
        await it.put("agent/check/warn/service:web:2")
        await it.put("agent/service/maintenance/web?enable=true")
        await it.put(REGISTER, {"Name": "web", "Port": 81, "Check": {**PASSING, "CheckID": "service:web:2"}})
        assert await checks(it) == {
            "_service_maintenance:web": "critical", "service:web:1": "passing", "service:web:2": "warning"
        }  # fmt: skip
        await it.put(f"{REGISTER}?replace-existing-checks=true", {"Name": "web", "Check": PASSING})
        assert (await checks(it), await it.ids("web?passing")) == ({"service:web": "passing"}, ["web"])


@pytest.mark.slow
async def test_concurrent_checks_are_all_kept(serving):
    async with serving(durable=True) as it:
        await it.put(REGISTER, {"Name": "web"})
        async with anyio.create_task_group() as tasks:
            for n in range(10):
                tasks.start_soon(
                    it.put, "agent/check/register", {"Name": f"c{n}", "ServiceID": "web" * (n % 2), **PASSING}
                )
        assert len(await checks(it)) == 10


@pytest.mark.slow
async def test_each_field_of_a_check_reaches_the_registry(serving):
    check = {
        "CheckID": "c", "Name": "n", "Notes": "o", "Interval": "10ms", "Timeout": "3s",
        "Method": "POST", "Header": {"A": ["1", "2"]}, "Body": "{}", "DisableRedirects": True, "TLSSkipVerify": True,
        "TLSServerName": "a.test", "SuccessBeforePassing": 2, "FailuresBeforeWarning": 3, "FailuresBeforeCritical": 4,
        "DeregisterCriticalServiceAfter": "5s",
    }  # fmt: skip
    with Application("web") as app:
        port = app.url.rstrip("/").rpartition(":")[2]
        async with serving() as it:
            await it.put(REGISTER, {"Name": "web", "Check": {**check, "HTTP": f"https://:{port}/x"}})
            (found,) = it.node.catalog_cache.owned["web.g"].checks
    assert found.definition() == HealthCheck(
        id="c", name="n", notes="o", address=f"https://localhost:{port}/x", interval=1, timeout=3, method="POST",
        headers=(("A", "1"), ("A", "2")), body="{}", follow_redirects=False, tls_skip_verify=True,
        tls_server_name="a.test", successes_before_healthy=2, failures_before_degraded=3, failures_before_unhealthy=4,
        deregister_after=60,
    )  # fmt: skip


async def test_the_checks_of_a_node_count_for_its_services(serving):
    async def health():
        response = await it.http.get("agent/health/service/name/web?format=text")
        return response.status_code, response.text, await it.ids("web?passing") + await it.ids("consul?passing")

    async with serving() as it:
        assert await health() == (404, "ServiceName web Not Found", ["consul"])
        await it.put(REGISTER, {"Name": "web"})
        await it.put("agent/check/register", {"Name": "disk", "TTL": "1h", "Status": "warning"})
        assert await health() == (429, "warning", [])
        assert ([*await it.get("catalog/services")], await it.ids("mpreg-node")) == (["consul", "web"], [])
        assert len(await it.get(f"http://{it.runner.served['http']}/api/prometheus/services")) == 1
        await it.put("agent/check/pass/disk")
        await it.put("agent/maintenance?enable=true&reason=kernel")
        assert await health() == (503, "maintenance", [])
        assert [each["Notes"] for each in await it.get("health/state/critical")] == ["kernel"]
        await it.put("agent/maintenance?enable=false")
        assert await health() == (200, "passing", ["web", "consul"])
        await it.put("agent/check/register", {"Name": "disk", "TTL": "1h", "ServiceID": "web"})
        (moved,) = (await it.get("agent/health/service/id/web"))["Checks"]
        assert (moved["ServiceID"], moved["Status"], len(it.node.clusters())) == ("web", "passing", 1)


@pytest.mark.slow
async def test_a_far_node_shows_tags_in_their_order_and_the_meta_of_their_node(serving, node):
    tags = ["z", "", "consul.agent=x", "z", "a=2", "a=1", *(f"rule{n}={'Host(`a`) || ' * 40}" for n in range(60))]
    service = {"Name": "web", "Meta": {f"{n:0128}": "v" * 512 for n in range(64)}}
    async with serving("r", "regional") as top:
        hub = node("l", "local", "eu", above=top.runner)
        own = {"id": "c", "hub_tier": "cluster", "region": "eu", "parent_hub": "l", "tags": {"rack": "7"}}
        async with hub, serving("c", "cluster", above=hub, node=own) as it:
            await until(it.node.ready)
            await it.put(REGISTER, service)
            await until(lambda: "web" in top.node.catalog_cache.services)
            for given in (tags, tags[::-1]):
                await it.put(REGISTER, {**service, "Tags": given})
                (found,) = await top.get("catalog/service/web?consistent&node-meta=rack:7")
                assert (found["ServiceTags"], found["ServiceMeta"]) == (given, service["Meta"])
            assert (found["Node"], found["Address"], found["ServiceAddress"]) == ("c", "127.0.0.1", "")
            assert await top.get("catalog/services?node-meta=rack:8") == {}
            assert [*(await top.get("catalog/node/c"))["Services"]] == ["web"]
            assert [each["Name"] for each in await it.get("agent/members?filter=Tags.role==node")] == ["c"]


@pytest.mark.slow
async def test_only_tags_with_override_change_through_the_catalog(serving):
    entry = {"Node": "g", "Address": "127.0.0.1", "Service": {"Service": "web", "Tags": ["primary"]}}
    async with serving() as it, serving("r", "regional", above=it.runner) as other:
        for override, status, tags in ((False, 409, ["replica"]), (True, 200, ["primary"])):
            await it.put(
                REGISTER, {"Name": "web", "Tags": ["replica"], "EnableTagOverride": override, "Check": PASSING}
            )
            await until(lambda: "web" in other.node.catalog_cache.services)
            assert (await other.http.put("catalog/register", json=entry)).status_code == status
            assert ((await it.get("agent/service/web"))["Tags"], await checks(it)) == (tags, {"service:web": "passing"})
        assert (await it.http.put("catalog/deregister", json={"Node": "g", "ServiceID": "web"})).status_code == 409


async def until_known(reader, hub):
    """Wait until a node finds both records of the external node at a hub. A write spreads after it has returned."""
    with anyio.fail_after(20):
        while True:
            cached = [it for service in reader.node.catalog_cache.services.values() for it in service.instances]
            if [it.hub for it in cached] == [hub.runner.id] * 2:
                with suppress(NotFoundError):
                    return [await reader.node.heartbeat(it.id) for it in cached]
            await anyio.sleep(0.02)


@pytest.mark.slow
async def test_an_external_node_moves_although_its_old_copy_lingers(serving, monkeypatch):
    def copies(name):
        return lingering.get(name, []) if anyio.current_time() < until_s else []

    async with serving("a", "regional") as one, serving("b", "local", above=one.runner) as other:
        await one.put("catalog/register", DB)
        store = other.node._driver.core.itself.registrations
        names = [it.id for it in await until_known(other, one)]
        await until(lambda: all(map(store.copies, names)))
        lingering, until_s = {name: store.copies(name) for name in names}, anyio.current_time() + 1
        monkeypatch.setattr(store, "copies", copies)
        monkeypatch.setattr(store, "is_tombstoned", lambda *_: False)
        await other.put("catalog/register", {"Node": "rds", "Address": "10.0.0.6"})
        await until_known(other, other)


@pytest.mark.slow
@pytest.mark.parametrize("tiers", [("global", "regional", "local"), ("regional", "local", "cluster")])
async def test_an_external_node_is_written_through_any_node_of_its_region(serving, tiers):
    async with (
        serving("a", tiers[0]) as one,
        serving("b", tiers[1], above=one.runner) as between,
        serving("c", tiers[2], above=between.runner) as other,
    ):
        await until(other.node.ready)
        check = {"Name": "sql", "ServiceID": "db", "Status": "passing", "Definition": {"TCP": "db.test:1"}}
        await one.put("catalog/register", {**DB, "Check": check})
        await until_known(other, one)
        (found,) = await other.get("health/service/db?passing&node-meta=kind:a:b")
        assert [(each["Type"], each["Definition"]) for each in found["Checks"]] == [("tcp", check["Definition"])]
        await other.put("catalog/register", {"Node": "rds", "SkipNodeUpdate": True, "Check": {"Name": "ping"}})
        assert (await checks(other, "db"), await other.ids("db?passing")) == (
            {"ping": "critical", "sql": "passing"},
            [],
        )
        await until_known(one, between if tiers[2] == "cluster" else other)
        await one.put("catalog/register", {"Node": "rds", "Address": "10.0.0.6"})
        await one.put("catalog/deregister", {"Node": "rds", "CheckID": "ping"})
        (instance,) = one.node.catalog_cache.services["db"].instances
        assert (instance.endpoints, instance.status) == (("http://10.0.0.6:5432/",), "healthy")
        await until_known(other, one)
        await other.put("catalog/deregister", {"Node": "rds", "ServiceID": "db"})
        await until(lambda: "db" not in other.node.catalog_cache.services)
        assert (await other.get("catalog/node/rds"))["Services"] == {}
        await other.put("catalog/deregister", {"Node": "rds"})
        await until(lambda: not other.node.catalog_cache.services)
        assert await other.get("catalog/node/rds") is None


@pytest.mark.slow
async def test_the_result_of_a_check_keeps_the_index_of_the_catalog(serving):
    async def index(api):
        return (await it.http.get(f"{api}/service/web")).headers["x-consul-index"]

    async with serving() as it:
        await it.put(REGISTER, {"Name": "web", "Check": PASSING})
        before = await index("catalog"), await index("health")
        await it.put("agent/check/fail/service:web")
        assert (await index("catalog") == before[0], await index("health") == before[1]) == (True, False)


@pytest.mark.slow
async def test_a_blocking_query_is_refused_when_its_filter_becomes_too_costly(serving, monkeypatch):
    async def watch():
        response = await it.http.get(f"{path}&index={2**60}")
        assert (response.status_code, "simpler filter" in response.text) == (400, True)

    path = "catalog/services?filter=ServiceMeta.a contains b"
    monkeypatch.setattr(filters, "STEPS_MAX", 50)
    async with serving() as it:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch)
            await until(lambda: it.node.counters()["mpreg_consul_blocking_queries", ()])
            await it.put(REGISTER, {"Name": "web", "Meta": {"a": "a" * 500}})
        await it.put(REGISTER, {"Name": "web", "Meta": {"a": "b"}})
        assert await it.get(path) == {"web": []}


@pytest.mark.slow
async def test_an_external_service_stays_in_maintenance_when_its_address_changes(serving):
    async with serving() as it:
        await it.put("catalog/register", DB)
        await it.node.maintenance("db.rds", "restore")
        await it.put("catalog/register", {**DB, "Address": "10.0.0.6"})
        assert await checks(it, "db") == {"_service_maintenance:db": "critical"}


@pytest.mark.slow
async def test_the_root_and_the_leader_show_that_the_agent_is_up(serving):
    async with serving() as it:
        assert (await it.http.get(f"http://127.0.0.1:{it.port}/")).status_code == 200
        assert [(await it.get("agent/self"))["Stats"]["consul"]["leader_addr"]] == await it.get("status/peers")


@pytest.mark.slow
async def test_a_service_may_have_a_name_that_the_registry_does_not_take(serving):
    async with serving() as it:
        await it.put(REGISTER, {"Name": "Shop: cart/v1", "ID": "1", "Check": PASSING})
        assert [*await it.get("catalog/services")] == ["Shop: cart/v1", "consul"]
        assert [each["ServiceName"] for each in await it.get("health/checks/shop: cart/v1")] == ["Shop: cart/v1"]
        assert len(await it.get("agent/health/service/name/Shop: cart/v1")) == 1
