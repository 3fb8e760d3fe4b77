"""Consul's API at a real node. `tests/integration/test_any_language.py` compares it with Consul itself."""

import json
import random
import time
from unittest.mock import ANY

import anyio
import pytest
from msgspec import structs
from real_nodes import until
from seeds import seeds

from mpreg_consul import inputs, results
from mpreg_consul.views import Views
from mpreg_core import Cluster
from mpreg_node import ConfigProblems
from mpreg_node.api.catalog import cache as catalog_cache

pytestmark = pytest.mark.anyio

SECRET = "s" * 32
WEB = {"ID": "web:1", "Name": "web", "Address": "10.0.0.1", "Port": 80, "Tags": ["a=1", "a=2", "b", "b=", "=c"]}


def waiting(node):
    return node.counters()["mpreg_consul_blocking_queries", ()]


def statuses(node):
    return [cluster.status for cluster in node.clusters()]


@pytest.mark.slow
async def test_a_registration_comes_back_whole_and_can_move(serving):
    async with serving() as it:
        await it.put("agent/service/register", {**WEB, "meta": {"k": ""}, "Weights": {"Passing": 5, "Warning": 2}})
        assert await it.get("agent/service/web:1") == {
            "ContentHash": ANY,
            "ID": "web:1", "Service": "web", "Address": "10.0.0.1", "Port": 80, "Tags": WEB["Tags"], "Meta": {"k": ""},
            "Weights": {"Passing": 5, "Warning": 2}, "EnableTagOverride": False, "Datacenter": "eu",
            "TaggedAddresses": {tag: {"Address": "10.0.0.1", "Port": 80} for tag in ("lan_ipv4", "wan_ipv4")},
        }  # fmt: skip
        assert [(each.endpoints, each.capacity) for each in it.node.clusters()] == [(("http://10.0.0.1:80/",), 5)]
        await it.put("agent/service/register", {**WEB, "Name": "api", "Address": "fd00::1"})
        assert [*await it.get("catalog/services")] == ["api", "consul"]
        assert [each["ServiceAddress"] for each in await it.get("catalog/service/api?tag=B&tag=a=2")] == ["fd00::1"]
        assert await it.get("catalog/service/api?tag=b&tag=z") == []
        await it.put("agent/service/deregister/web:1")
        assert (await it.get("agent/services"), it.node.clusters()) == ({}, [])


@pytest.mark.slow
async def test_without_dc_a_query_fails_over_and_two_agents_may_use_one_id(serving):
    async with serving() as eu, serving("r", "regional", "us", above=eu.runner) as us:
        cache = eu.node.catalog_cache
        await eu.put("agent/service/register", {**WEB, "Check": {"TTL": "1h", "Status": "passing"}})
        await us.put("agent/service/register", WEB)
        await us.node.register(Cluster(id="native", services=["web"], endpoints=["https://a.test/"], tags={"v": "2"}))
        await until(lambda: len(cache.services["web"].instances) == 3 and "us" in cache.regions)
        assert await eu.get("catalog/datacenters") == ["eu", "us"]
        assert (await eu.ids("web"), await eu.ids("web?dc=us")) == (["web:1"], ["native", "web:1"])
        (native,) = await eu.get("catalog/service/web?tag=v=2")
        assert [native[key] for key in ("Node", "Datacenter", "ServiceAddress", "ServicePort")] == [
            "r",
            "us",
            "a.test",
            443,
        ]
        await eu.put("agent/check/fail/service:web:1")
        assert (await eu.ids("web?passing"), await eu.ids("web?passing&dc=eu")) == (["native", "web:1"], [])
        for near, first in (("_agent", "g"), ("r", "r")):
            found = await eu.get(f"health/service/web?near={near}")
            assert (len(found), found[0]["Node"]["Node"]) == (3, first)
        assert [each["CheckID"] for each in await eu.get("health/state/critical")] == ["service:web:1"]
        assert await eu.get("health/state/critical?dc=us") == []


@pytest.mark.slow
async def test_an_instance_without_an_address_is_not_listed_beside_one_that_has_one(serving):
    async with serving() as it:
        await it.node.register(Cluster(id="bare", services=("web",)))
        assert await it.ids("web?consistent") == ["bare"]
        await it.put("agent/service/register", WEB)
        for query in ("web?consistent", "web?passing", "web?dc=eu"):
            assert await it.ids(query) == ["web:1"]


@pytest.mark.slow
async def test_the_case_of_a_service_name_does_not_matter_also_to_a_blocking_query(serving):
    async with serving() as it:
        await it.put("agent/service/register", {**WEB, "Name": "Web"})
        assert await it.ids("wEB?consistent") == ["web:1"]
        index = (await it.http.get("health/service/wEB")).headers["x-consul-index"]

        async def blocked():
            assert await it.ids(f"wEB?index={index}") == ["web:1", "web:2"]

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(blocked)
            await until(lambda: waiting(it.node) == 1)
            await it.put("agent/service/register", {**WEB, "ID": "web:2", "Name": "Web"})


async def test_a_node_below_a_hub_reads_its_own_writes(serving, node):
    hub = node("l", "local", "eu")
    async with hub as local, serving("c", "cluster", above=hub) as it:
        await until(it.node.ready)
        await it.put("agent/service/register", {**WEB, "Check": {"TTL": "1h"}})
        assert await it.ids("web?passing") == []
        await it.put("agent/check/pass/service:web:1")
        (found,) = await it.get("health/service/web?passing")
        assert (found["Node"]["Node"], statuses(local)) == ("c", ["healthy"])


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_ttl_check_expires_stays_registered_and_is_reaped(serving, monkeypatch):
    monkeypatch.setattr(inputs, "DEREGISTER_S_MIN", 0.05)
    async with serving() as it:
        await it.put("agent/service/register", WEB)
        await it.put("agent/check/register", {"Name": "beat", "ServiceID": "web:1", "TTL": "1h"})
        assert statuses(it.node) == ["unhealthy"]
        await it.put("agent/check/update/beat", {"Status": "warning", "Output": "slow"})
        await it.put("agent/check/register", {"Name": "beat", "ServiceID": "web:1", "TTL": "1h"})
        assert statuses(it.node) == ["degraded"], "the same check keeps its status"
        await it.put("agent/check/register", {"Name": "beat", "ServiceID": "web:1", "TTL": "50ms"})
        await until(lambda: statuses(it.node) == ["unhealthy"])
        assert (await it.get("agent/checks"))["beat"][
            "Output"
        ] == "TTL expired (last output before timeout follows): slow"
        await it.put("agent/check/deregister/beat")
        assert (statuses(it.node), await it.get("agent/checks")) == (["healthy"], {})
        await it.put(
            "agent/service/register", {**WEB, "Check": {"TTL": "1h", "DeregisterCriticalServiceAfter": "50ms"}}
        )
        await until(lambda: not it.node.clusters())


@pytest.mark.slow
async def test_a_ttl_check_still_expires_after_the_listener_restarts(serving):
    async with serving() as it:
        await it.put("agent/service/register", {**WEB, "Check": {"TTL": "500ms", "Status": "passing"}})
        it.runner._serving.cancel()
        await until(lambda: statuses(it.node) == ["unhealthy"])


@pytest.mark.slow
async def test_prometheus_gets_the_tags_and_meta_and_no_internal_tag(serving):
    async with serving() as it:
        service = {**WEB, "Tags": ["a=1", "b"], "Meta": {"team-id": "pay"}, "Check": {"TTL": "1h"}}
        await it.put("agent/service/register", service)
        (group,) = await it.get(f"http://{it.runner.served['http']}/api/prometheus/services")
        labels = {name: value for name, value in group["labels"].items() if not name.startswith("__")}
        assert labels == {"service": "web", "region": "eu", "tag_a": "1", "tag_b": "true", "meta_team_id": "pay"}


@pytest.mark.slow
async def test_a_change_of_another_listener_does_not_end_a_blocking_query(serving):
    def change_dns(port):
        config = it.runner._config
        plugins = structs.replace(config.plugins, options={**config.plugins.options, "dns": {"port": port}})
        it.runner.change(structs.replace(config, plugins=plugins))

    async def blocked():
        assert await it.ids(f"web?index={index}") == ["web:1"]

    async with serving() as it, anyio.create_task_group() as tasks:
        index = (await it.http.get("health/service/web")).headers["x-consul-index"]
        tasks.start_soon(blocked)
        await until(lambda: waiting(it.node) == 1)
        change_dns(0)
        await until(lambda: "dns" in it.node.listeners and "dns" in it.runner.served)
        change_dns(None)
        await until(lambda: "dns" not in it.node.listeners)
        await it.put("agent/service/register", WEB)


@pytest.mark.slow
async def test_blocking_queries_share_one_rendering_and_wake_only_for_their_own_change(
    serving, monkeypatch, anyio_backend_name
):
    rendered, render, got = [], Views.render, []
    monkeypatch.setattr(Views, "render", lambda self, query: rendered.append(query) or render(self, query))

    async def watch(path):
        index = (await it.http.get(path)).headers["x-consul-index"]
        response = await it.http.get(path, params={"index": index})
        got.append((path, int(response.headers["x-consul-index"]) > int(index), len(response.json())))

    async with serving() as it, anyio.create_task_group() as tasks:
        await it.put("agent/service/register", WEB)
        for path in ["health/service/web"] * 20 + ["catalog/services"]:
            tasks.start_soon(watch, path)
        await until(lambda: waiting(it.node) == 21)
        monkeypatch.setattr(results, "CACHED_BYTES_MAX", 0)  # a full cache keeps what is waited for
        await it.put("agent/service/register", {"Name": "other"})
        await until(lambda: got)
        assert (got.pop(), waiting(it.node)) == (("catalog/services", True, 3), 20)
        monkeypatch.setattr(results, "CACHED_BYTES_MAX", 10**9)
        rendered.clear()
        await it.put("agent/service/register", {**WEB, "ID": "web:2"})
        await until(lambda: len(got) == 20)
        assert (set(got), len(rendered)) == ({("health/service/web", True, 2)}, 1)


@pytest.mark.slow
async def test_any_instance_raises_the_index_of_its_service_and_of_the_list_of_services(serving):
    async def indexes():
        paths = ("health/service/web?tag=b", "catalog/services", "health/service/db?passing")
        return [int((await it.http.get(path)).headers["x-consul-index"]) for path in paths]

    async with serving() as it:
        await it.put("agent/service/register", WEB)
        before = await indexes()
        await it.put("agent/service/register", {"Name": "web", "ID": "untagged"})
        assert [new > old for new, old in zip(await indexes(), before, strict=True)] == [True, True, False]


@pytest.mark.slow
async def test_a_query_with_the_hash_of_a_service_waits_for_its_next_definition(serving):
    async def watch():
        response = await it.http.get(f"agent/service/one?hash={known}")
        assert response.json()["Port"] == 81
        assert response.headers["x-consul-contenthash"] == response.json()["ContentHash"] != known

    async with serving() as it:
        await it.put("agent/service/register", {"Name": "one", "Port": 80})
        known = (await it.get("agent/service/one"))["ContentHash"]
        assert (await it.get(f"agent/service/one?hash={known}&wait=1ms"))["ContentHash"] == known
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch)
            await until(lambda: waiting(it.node) == 1)
            await it.put("agent/service/register", {"Name": "other"})
            await it.put("agent/service/register", {"Name": "one", "Port": 81})


@pytest.mark.slow
async def test_a_blocking_query_ends_with_its_wait_or_its_connection(serving):
    async with serving() as it:
        index = (await it.http.get("health/service/web")).headers["x-consul-index"]
        began_s = time.monotonic()
        response = await it.http.get(f"health/service/web?index={index}&wait=200ms")
        assert (response.headers["x-consul-index"], time.monotonic() - began_s > 0.19) == (index, True)
        assert await it.get("health/service/web?index=1") == []
        async with await anyio.connect_tcp("127.0.0.1", it.port) as stream:
            await stream.send(f"GET /v1/health/service/web?index={index} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
            await until(lambda: waiting(it.node) == 1)
        await until(lambda: waiting(it.node) == 0)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("header", ["keep-alive", "close"])
async def test_a_woken_query_gets_exactly_one_response(serving, header, anyio_backend_name):
    async with serving() as it, await anyio.connect_tcp("127.0.0.1", it.port) as stream:
        request = "GET /v1/{} HTTP/1.1\r\nhost: localhost\r\nconnection: {}\r\n\r\n"
        await stream.send(request.format(f"health/service/web?index={2**60}", header).encode())
        await until(lambda: waiting(it.node) == 1)
        await it.put("agent/service/register", WEB)
        if header != "close":
            await stream.send(request.format("catalog/datacenters", "close").encode())
        _, first, *others = b"".join([part async for part in stream]).split(b"HTTP/1.1 200")
        assert (b'"web:1"' in first, b"connection: close" in first.lower()) == (True, header == "close")
        assert [each.partition(b"\r\n\r\n")[2] for each in others] == [b'["eu"]'] * (header != "close")


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_token_that_is_revoked_during_the_wait_gets_no_answer(serving, monkeypatch):
    async def watch():
        token = authenticator.issue("ann", "viewer", int(time.time()), 600)
        response = await it.http.get(f"health/service/web?index={2**60}&token={token}")
        assert (response.status_code, "revoked" in response.text) == (403, True)

    async with serving(security={"authentication": {"secret_key": SECRET}}) as it, anyio.create_task_group() as tasks:
        authenticator = it.node.plan.authenticator
        tasks.start_soon(watch)
        await until(lambda: waiting(it.node) == 1)
        monkeypatch.setattr(type(authenticator), "is_revoked", lambda *_: True)
        await it.node.register(Cluster(id="one", services=["web"]))


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_stale_catalog_is_an_error_unless_the_client_allows_it(serving, monkeypatch):
    async def watch():
        assert (await it.http.get(f"health/service/web?index={2**60}")).status_code == 503

    monkeypatch.setattr(results, "STALE_CHECK_S", 0.01)
    async with serving() as it:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(watch)
            await until(lambda: waiting(it.node) == 1)
            monkeypatch.setattr(catalog_cache, "STALE_S", -1)
        response = await it.http.get("health/service/web?stale")
        assert (response.status_code, response.headers["x-consul-knownleader"]) == (200, "false")


REFUSED = [
    ("GET", "kv/a", None, 501, "key-value store"),
    ("PUT", "session/create", None, 501, "sessions"),
    ("GET", "agent/metrics", None, 501, "/v1/agent/metrics"),
    ("PUT", "agent/service/maintenance/web", None, 400, "enable"),
    ("PUT", "agent/service/maintenance/web?enable=true", None, 404, "unknown service ID"),
    ("GET", "health/service/web?filter=Service.Prot==80", None, 400, "filter: position 8"),
    ("GET", "agent/checks?filter=(", None, 400, "filter: position 2"),
    ("PUT", "catalog/register", {"Node": "db"}, 400, "Address"),
    ("PUT", "catalog/register", {"Node": "g", "Address": "a.test"}, 409, "has an agent"),
    ("PUT", "catalog/register", {"Node": "db", "Address": "a.test", "Datacenter": "mars"}, 500, "No path"),
    (
        "PUT",
        "catalog/register",
        {"Node": "db", "Address": "a.test", "Service": {"Service": "mpreg.a"}},
        400,
        "services",
    ),
    ("PUT", "catalog/register", {"Node": "db", "Address": "a.test", "Check": {"ServiceID": "a"}}, 400, "unknown"),
    ("PUT", "agent/check/register", {"Name": "a", "TTL": "1s", "ServiceID": "a"}, 400, "unknown service ID"),
    ("GET", "catalog/services?tag=a", None, 501, "'tag'"),
    ("GET", "catalog/services?ns=team", None, 501, "'ns'"),
    ("GET", "catalog/service/web?near=_ip", None, 501, "near=_ip"),
    ("GET", "catalog/services?dc=mars", None, 500, "No path to datacenter"),
    ("GET", "catalog/services?index=-1", None, 400, "index"),
    ("GET", "catalog/services?wait=5", None, 400, "duration"),
    ("GET", "health/service/web?passing=maybe", None, 400, "true or false"),
    ("GET", "health/service/", None, 400, "expected a name"),
    ("GET", "agent/service/register", None, 405, "PUT"),
    ("PUT", "agent/check/pass/none", None, 404, "unknown check ID"),
    ("PUT", "agent/check/register", {"TTL": "1s"}, 400, "a Name or an ID"),
    *(
        ("PUT", "agent/service/register", {"Name": "web", **more}, status, text)
        for more, status, text in [
            ({"Connect": {"Native": True}}, 501, "'Connect'"),
            ({"Connect": {"SidecarService": {}}}, 501, "'Connect'"),
            ({"connect": {"sidecar_service": {"port": 0}}}, 501, "'connect'"),
            ({"TaggedAddresses": {"wan": {"Host": "a.test"}}}, 501, "'Host'"),
            ({"Check": {"TTL": "1s", "Interval": "1s"}}, 400, "none with TTL"),
            ({"Check": {"TTL": "1s", "ServiceID": "other"}}, 400, "ServiceID"),
            ({"Check": {"TTL": "1s", "CheckID": "mpreg.maintenance"}}, 400, "reserved"),
            ({"Check": {"Args": ["/bin/true"], "Interval": "1s"}}, 501, "'Args'"),
            ({"Check": {"HTTP": "command:/bin/true", "Interval": "1s"}}, 400, "http://"),
            ({"Check": {"TCP": "a.test:1"}}, 400, "an Interval"),
            ({"Check": {"Name": "nothing"}}, 400, "one of TTL"),
            ({"Port": "80"}, 400, "port"),
            ({"Address": "a.test/x"}, 400, "Address"),
            ({"Name": "mpreg-node"}, 400, "another service name"),
            ({"Tags": ["x" * 140_000]}, 400, "at most 131072 bytes"),
        ]
    ),
]


async def test_what_is_not_supported_or_not_valid_is_refused_by_name(serving):
    async with serving() as it:
        for method, path, body, status, text in REFUSED:
            response = await it.http.request(method, path, json=body)
            assert (response.status_code, text in response.text) == (status, True), (path, body, response.text)
        assert (await it.http.get("agent/self", headers={"host": "rebound.test"})).status_code == 421
        assert it.node.clusters() == []


@pytest.mark.slow
async def test_tokens_roles_and_the_audit_log_are_those_of_the_node(serving, tmp_path):
    def token(role):
        return it.node.plan.authenticator.issue(role, role, int(time.time()), 600)

    security, audit = {"authentication": {"secret_key": SECRET}}, tmp_path / "audit.log"
    async with serving(security=security, options={"admin-http": {"audit_file": str(audit)}}) as it:
        register, viewer = "agent/service/register", token("viewer")
        responses = [
            await it.http.get("catalog/services"),
            await it.http.get("catalog/services", headers={"x-consul-token": viewer}),
            await it.http.get("catalog/services", headers={"authorization": f"Bearer {viewer}"}),
            await it.http.put(register, json=WEB, params={"token": viewer}),
            await it.http.put(register, json=WEB, params={"token": token("operator")}),
        ]
        assert [each.status_code for each in responses] == [403, 200, 200, 403, 200], [each.text for each in responses]
    lines = [json.loads(line) for line in audit.read_text().splitlines()]
    assert [(line["who"], line["status"]) for line in lines] == [("", 403), ("viewer", 403), ("operator", 200)]
    assert viewer not in audit.read_text()


@pytest.mark.slow
async def test_without_authentication_it_stays_on_loopback(serving):
    with pytest.raises(ConfigProblems, match=r"plugins\.options\.consul\.host: expected a loopback address"):
        async with serving(options={"consul": {"port": 0, "host": "0.0.0.0"}}):
            pass


ODD = (None, -1, 2**70, 1.5, True, "", "x" * 300, "\0", "a b", "[", ":", "1s", [], [[]], [None], [1], {}, {"TTL": []})
FIELDS = ("Name", "ID", "Tags", "Meta", "Address", "Port", "Weights", "Check", "Checks", "TaggedAddresses")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 100))
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_malformed_requests_are_refused_and_counted(serving, seed):
    def counted():
        found = it.node.counters().items()
        return {labels[0][1]: n for (name, labels), n in found if name == "mpreg_consul_responses_total" and n}

    rng, sent = random.Random(seed), {}
    async with serving() as it:
        for _ in range(200):
            check = {"TTL": "1h", rng.choice(("TTL", "Status", "Interval", "Notes", "CheckID")): rng.choice(ODD)}
            body = json.dumps({**WEB, "Check": check, rng.choice(FIELDS): rng.choice(ODD)}).encode()
            line, damage = b"PUT /v1/agent/service/register HTTP/1.1", rng.randrange(5)
            if damage == 0:
                body = rng.choice((body[: rng.randrange(len(body))], rng.randbytes(20), b"[" * 5000))
            elif damage == 1:
                line = rng.choice((b"\0", b"\xff", b"PUT  /\x01")) + rng.randbytes(20)
            elif damage == 2:
                line = b"GET /v1/health/service/a?%b=%%%02x HTTP/1.1" % (
                    rng.choice((b"index", b"dc")),
                    rng.randrange(128, 256),
                )
            async with await anyio.connect_tcp("127.0.0.1", it.port) as stream:
                await stream.send(b"%b\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n%b" % (line, len(body), body))
                status = (await stream.receive()).split()[1].decode()
            assert status in (("400",) if damage < 3 else ("200", "400", "501")), (line, body)
            sent[status] = sent.get(status, 0) + 1
        assert counted() == sent
        assert await it.get("health/state/any")
        assert it.node.health().checks["consul"].status == "healthy"
