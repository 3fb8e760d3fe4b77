"""Each route of Consul's API has a rule. Reads show only granted services, and a refused write changes nothing."""

from contextlib import asynccontextmanager
from itertools import count
from random import Random
from urllib.parse import quote

import anyio
import httpx2
import pytest
from grant_model import EVERYTHING, allows, draw_name, draw_roles
from node_roles import all_but, change_roles, security, token
from real_nodes import node, plugins, until
from seeds import seeds

from mpreg_consul.app import ConsulApi
from mpreg_consul.registration import stored_name
from mpreg_core import Cluster

__all__ = ["node", "plugins"]

pytestmark = pytest.mark.anyio

FILTERED = "x-consul-results-filtered-by-acls"
PAY = {"ID": "p1", "Name": "pay", "Port": 80, "EnableTagOverride": True, "Check": {"CheckID": "c1", "TTL": "1h"}}
FAR = {"Node": "far", "Address": "127.0.0.9"}
FAR_PAY = {**FAR, "Service": {"ID": "p2", "Service": "pay"}, "Check": {"CheckID": "c2", "ServiceID": "p2"}}
ROLES = {
    "blind": all_but("call", "serve"), "other": all_but("serve"), "all": EVERYTHING,
    "caller": {"call": ["pay"]}, "server": {"serve": ["pay"]},
}  # fmt: skip

RULES = {
    **dict.fromkeys(("agent/self", "agent/members", "catalog/datacenters", "catalog/nodes"), ("any", "", None)),
    **dict.fromkeys(("status/leader", "status/peers"), ("any", "", None)),
    **dict.fromkeys(("agent/services", "agent/checks", "catalog/services"), ("filtered", "", None)),
    **dict.fromkeys(("catalog/service/", "health/service/", "health/checks/"), ("filtered", "PAY", None)),
    **dict.fromkeys(("catalog/node/", "catalog/node-services/", "health/node/"), ("filtered", "g", None)),
    "health/state/": ("filtered", "any", None),
    **dict.fromkeys(("agent/service/", "agent/health/service/id/"), ("discover", "p1", None)),
    "agent/health/service/name/": ("discover", "pay", None),
    **dict.fromkeys(("agent/check/pass/", "agent/check/warn/", "agent/check/fail/"), ("serve", "c1", None)),
    "agent/check/update/": ("serve", "c1", {"Status": "passing"}),
    "agent/check/register": ("serve", "", {"Name": "c3", "ServiceID": "p1", "TTL": "1h"}),
    "agent/check/deregister/": ("serve", "c3", None),
    "agent/service/register": ("serve", "", {"ID": "p3", "Name": "pay"}),
    "agent/service/maintenance/": ("serve", "p3?enable=true", None),
    "agent/service/deregister/": ("serve", "p3", None),
    "catalog/register": ("serve", "", {**FAR, "Service": {"ID": "p4", "Service": "pay"}}),
    "catalog/deregister": ("serve", "", {"Node": "far", "ServiceID": "p2"}),
    "agent/maintenance": ("operator", "?enable=true", None),
}
"""Route -> its rule, the rest of a path, and a body. The writes build on each other."""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def agent(node):
    @asynccontextmanager
    async def opened(roles, **more):
        sections = {"monitoring": {"metrics_port": 0}, "security": security(roles, **more)}
        it = node("g", "global", "eu", services=True, options={"consul": {"port": 0}}, **sections)
        async with it as it.api, httpx2.AsyncClient(trust_env=False, timeout=30) as http:

            async def call(role, path, body=None, method="GET"):
                url, headers = f"http://{it.served['consul']}/v1/{path}", {"x-consul-token": token(it, role)}
                return await http.request(method, url, json=body, headers=headers)

            async def put(role, path, body=None):
                return (await call(role, path, body, "PUT")).status_code

            async def state():
                paths = ("health/state/any", "catalog/node/g", "catalog/node/far", "catalog/nodes")
                return [(await call("viewer", f"{path}?consistent")).json() for path in paths]

            it.call, it.put, it.state = call, put, state
            assert await put("operator", "agent/service/register", PAY) == 200
            assert await put("operator", "catalog/register", FAR_PAY) == 200
            yield it

    return opened


@pytest.mark.slow
async def test_each_route_has_a_rule_and_keeps_it(agent, monkeypatch):
    apis, init = [], ConsulApi.__init__
    monkeypatch.setattr(ConsulApi, "__init__", lambda self, context: apis.append(self) or init(self, context))
    async with agent(ROLES) as it:
        methods = {path.removeprefix("/v1/"): route.method for path, route in apis[0]._routes.items()}
        assert methods.keys() == RULES.keys()
        for route, (rule, rest, body) in RULES.items():
            path = route + rest
            assert (await it.call("unknown", path, body, methods[route])).status_code == 403
            if methods[route] == "GET":
                whole, hidden = await it.call("viewer", path), await it.call("blind", path)
                assert hidden.status_code == (403 if rule == "discover" else 200), path
                assert "pay" not in hidden.text or rest == "pay", path
                assert (FILTERED in hidden.headers, FILTERED in whole.headers) == (rule == "filtered", False), path
                for role in ("caller", "server"):
                    shown = await it.call(role, path)
                    assert (shown.status_code, "pay" in shown.text) == (whole.status_code, rule != "any"), path
            else:
                (refused, allowed), before = (
                    {"serve": ("other", "server"), "operator": ("all", "operator")}[rule],
                    await it.state(),
                )
                assert [await it.put(role, path, body) for role in (refused, "viewer")] == [403, 403], path
                assert await it.state() == before, path
                assert await it.put(allowed, path, body) == 200, path
                assert await it.state() != before, path


async def test_no_id_check_or_node_leads_to_another_teams_service(agent):
    blog, far_blog = (
        {"ID": "b1", "Name": "blog", "Port": 81},
        {**FAR, "Service": {"ID": "b2", "Service": "blog", "Port": 81}},
    )
    async with agent(ROLES) as it:
        for name in ("native.g", "native.far"):
            await it.api.register(Cluster(id=name, services=["pay"]))
        await it.api.maintenance("p2.far", "repairs")
        assert await it.put("operator", "agent/check/register", {"Name": "disk", "TTL": "1h"}) == 200
        assert await it.put("operator", "catalog/register", {**FAR, "Check": {"CheckID": "ping"}}) == 200
        assert await it.put("blind", "agent/service/register", blog) == 200
        assert await it.put("blind", "catalog/register", far_blog) == 200
        before = await it.state()
        for path, body in [
            *(("agent/service/register", {**blog, "ID": name}) for name in ("p1", "native")),
            *(("agent/service/register", {**blog, "Check": {"CheckID": name, "TTL": "1h"}}) for name in ("c1", "disk")),
            ("agent/service/register", {"Name": "Blog"}),
            ("agent/service/deregister/native", None),
            ("agent/check/register", {"Name": "c1", "ServiceID": "b1", "TTL": "1h"}),
            ("agent/check/register", {"Name": "new", "TTL": "1h"}),
            ("agent/check/pass/disk", None),
            ("agent/check/deregister/disk", None),
            ("agent/check/deregister/_service_maintenance:p1", None),
            ("agent/maintenance?enable=false", None),
            *(("catalog/register", {**FAR, "Service": {"ID": name, "Service": "blog"}}) for name in ("p2", "native")),
            *(("catalog/register", {**FAR, "Check": {"CheckID": name, "ServiceID": "b2"}}) for name in ("c2", "ping")),
            *(("catalog/register", {**FAR, "Check": {"CheckID": "new", "ServiceID": name}}) for name in ("p2", "")),
            *(("catalog/register", {**far_blog, "Node": name}) for name in ("new", "FAR")),
            ("catalog/register", {**far_blog, "Address": "127.0.0.8"}),
            ("catalog/register", {**FAR, "Node": "g", "Service": {"ID": "p1", "Service": "blog", "Tags": ["x"]}}),
            *(("catalog/deregister", {"Node": "far", "CheckID": name}) for name in ("c2", "ping", "")),
            ("catalog/deregister", {"Node": "g", "ServiceID": "p1"}),
        ]:
            got = await it.call("blind", path, body, "PUT")
            assert (got.status_code, "pay" in got.text) == (403, False), (path, body, got.text)
        assert await it.state() == before


async def test_the_header_does_not_tell_what_a_hidden_service_has(agent):
    async with agent(ROLES) as it:
        for path in ("health/service/absent", "health/service/pay?tag=none", "catalog/services?filter=ServicePort==1"):
            assert FILTERED in (await it.call("blind", path)).headers
        assert FILTERED not in (await it.call("caller", "health/service/pay")).headers


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 50))
async def test_consuls_api_agrees_with_the_model(agent, seed):
    rng = Random(seed)
    roles, names, seen = draw_roles(rng, 5), {"p1": "pay", "p2": "pay", "consul": "consul"}, set()
    ports = count(1024)
    async with agent(roles) as it:
        for _ in range(80):
            role, name, service_id = rng.choice([*roles]), draw_name(rng, "serve"), f"s{rng.randrange(40)}"
            if not name.strip(".") or name.startswith(("mpreg.", "body")):
                continue
            may = all(allows(roles[role], "serve", stored_name(each)) for each in (name, names.get(service_id, name)))
            service = {"ID": service_id, "Name": name, "Port": next(ports)}
            assert await it.put(role, "agent/service/register", service) == (200 if may else 403), (roles[role], name)
            assert may or await it.put("operator", "agent/service/register", service) == 200
            names[service_id] = name
            seen.add(may)
        for role, grants in roles.items():
            visible = {name for name in names.values() if allows(grants, "discover", stored_name(name))}
            assert {*(await it.call(role, "catalog/services?consistent")).json()} == visible
            for name in rng.sample(sorted({*names.values()}), 8):
                path = f"catalog/service/{quote(rng.choice((name, name.upper())), safe='')}"
                whole = (await it.call("viewer", path)).json()
                assert (await it.call(role, path)).json() == [each for each in whole if each["ServiceName"] in visible]
    assert False in seen


@pytest.mark.slow
async def test_blocking_queries_follow_their_own_services_and_each_reload(agent):
    got, pay, blog = {}, {"call": ["pay"]}, {"call": ["blog"]}

    async def watch(role):
        index = int((await it.call(role, "health/service/pay")).headers["x-consul-index"])
        answer = await it.call(role, f"health/service/pay?index={index}")
        assert answer.status_code == 403 or int(answer.headers["x-consul-index"]) > index
        got[role] = len(answer.json()) if answer.status_code == 200 else "refused"

    async def waiting(count):
        await until(lambda: it.api.counters()["mpreg_consul_blocking_queries", ()] == count)

    async with agent({"loses": pay, "gains": blog, "removed": pay}, viewer_roles=["alias"]) as it:
        async with anyio.create_task_group() as tasks:
            for role in ("loses", "gains"):
                tasks.start_soon(watch, role)
            await waiting(2)
            await it.put("operator", "agent/check/pass/c1")
            await until(lambda: got == {"loses": 2})
            for role in ("loses", "removed", "alias"):
                tasks.start_soon(watch, role)
            await waiting(4)
            change_roles(it, {"loses": blog, "gains": pay})
        assert got == {"loses": 0, "gains": 2, "removed": "refused", "alias": "refused"}


@pytest.mark.slow
async def test_a_role_that_is_not_enforced_sees_and_writes_all(agent):
    async with agent(ROLES, enforce=False) as it:
        got = await it.call("blind", "catalog/services")
        assert ("pay" in got.json(), FILTERED in got.headers) == (True, False)
        assert await it.put("blind", "catalog/register", {**FAR_PAY, "Node": "new"}) == 200
        assert [await it.put(role, "agent/service/deregister/p1") for role in ("viewer", "blind")] == [403, 200]
        assert [each["Node"] for each in (await it.call("viewer", "catalog/service/pay")).json()] == ["far", "new"]
