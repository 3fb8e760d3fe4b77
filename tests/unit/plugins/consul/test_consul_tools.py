"""The calls of four tools, as their source code makes them. The tools themselves do not run here."""

from urllib.parse import urlsplit

import pytest
from applications import Application
from real_nodes import until

pytestmark = pytest.mark.anyio

REGISTER = "agent/service/register"


@pytest.fixture
def port():
    with Application("app") as app:
        yield urlsplit(app.url).port


async def until_passing(it, service):
    await until(lambda: all(each.is_available for each in it.node.catalog_cache.services[service].instances))


@pytest.mark.slow
async def test_spring_cloud_consul(serving, port):
    """It reads OUT_OF_SERVICE from the name of a check."""
    check = {"HTTP": f"http://localhost:{port}/actuator/health", "Interval": "1s", "Header": {}, "TLSSkipVerify": True}
    service = {"ID": "shop-1", "Name": "shop", "Tags": [], "Address": "LocalHost", "Meta": {"secure": "false"}}
    async with serving() as it:
        await it.put(f"{REGISTER}?token=", {**service, "Port": port, "EnableTagOverride": False, "Check": check})
        await until_passing(it, "shop")
        for enable, passing in (("true", []), ("false", ["shop-1"])):
            await it.put(f"agent/service/maintenance/shop-1?enable={enable}")
            names = [each["Name"] for each in await it.get("health/checks/shop") if each["ServiceID"] == "shop-1"]
            assert ("Service Maintenance Mode" in names, await it.ids("shop?passing&token=")) == (not passing, passing)
        await it.put(REGISTER, {**service, "ID": "shop-2", "Check": {"TTL": "30s"}})
        await it.put("agent/check/pass/service:shop-2?token=")
        assert [each["Service"]["Address"] for each in await it.get("health/service/shop?passing")] == ["LocalHost"] * 2


async def test_nomad(serving, port):
    """It registers checks separately, reports its scripts by TTL, and registers again if a field comes back changed."""
    name = "_nomad-task-0c5a4f0e-77aa-4d1b-9c3e-5b8f2d6e1a90-group-cache-redis-db"
    service = {
        "ID": name, "Tags": ["z", "global"], "Address": "cache.test", "Port": port, "EnableTagOverride": True,
        "Meta": {"external-source": "nomad"}, "TaggedAddresses": {"public": {"Address": "10.0.0.7", "Port": 0}},
    }  # fmt: skip
    kinds = [
        {"TCP": f"127.0.0.1:{port}", "Interval": "1s", "SuccessBeforePassing": 1, "FailuresBeforeCritical": 3},
        {"HTTP": f"http://127.0.0.1:{port}/", "Interval": "1s", "Method": "POST", "Body": "1", "Header": {"A": ["b"]}},
        {"TTL": "41s"},
    ]
    async with serving() as it:
        config = (await it.get("agent/self"))["Config"]
        assert (tuple(map(int, config["Version"].split("."))) >= (1, 7), config["Revision"][:5]) == (True, "mpreg")
        await it.put(REGISTER, {**service, "Name": "redis", "Check": None, "Checks": None, "Namespace": "default"})
        for n, kind in enumerate(kinds):
            check = {"ID": f"_nomad-check-{n:040}", "Name": 'service: "redis" check', "ServiceID": name}
            await it.put("agent/check/register", {**check, "Timeout": "2s", **kind})
        await it.put(f"agent/check/update/{check['ID']}", {"Status": "passing", "Output": "PONG"})
        await until_passing(it, "redis")
        assert service.items() <= (await it.get("agent/services?ns=default"))[name].items()
        assert [each["Type"] for each in (await it.get("agent/checks")).values()] == ["tcp", "http", "ttl"]
        await it.put(f"agent/service/deregister/{name}")
        await it.put(f"agent/check/deregister/{check['ID']}")
        assert await it.get("agent/checks") == {}


@pytest.mark.slow
async def test_registrator(serving, port):
    """Each resync registers a container again, with the initial status of its check."""
    check = {
        "TCP": f"127.0.0.1:{port}",
        "Interval": "1s",
        "Status": "critical",
        "DeregisterCriticalServiceAfter": "10m",
    }
    service = {"ID": "host:shop_web_1:80", "Name": "nginx-80", "Port": port, "Meta": {"check_tcp": "true"}}
    async with serving() as it:
        assert await it.get("status/leader")
        await it.put(REGISTER, {**service, "Check": check, "Checks": None})
        await until_passing(it, "nginx-80")
        await it.put(REGISTER, {**service, "Check": check, "Checks": None})
        assert await it.ids("nginx-80?passing") == [*await it.get("agent/services")] == [service["ID"]]


@pytest.mark.slow
async def test_fabio(serving, port):
    """It puts any IP address in brackets, and builds its routes from the ids of all checks."""
    checks = [
        {"CheckID": "fabio-1-ttl", "TTL": "15s", "DeregisterCriticalServiceAfter": "1m0s"},
        {"HTTP": f"http://[127.0.0.1]:{port}/health", "Interval": "1s", "Timeout": "3s"},
    ]
    tags = ["urlprefix-/a strip=/a", "urlprefix-/a strip=/a proto=https", "urlprefix-:3306 proto=tcp"]
    async with serving() as it:
        await it.put(REGISTER, {"ID": "fabio-1", "Name": "fabio", "Tags": tags, "Check": None, "Checks": checks})
        await it.put("agent/check/update/fabio-1-ttl", {"Status": "passing", "Output": ""})
        await until_passing(it, "fabio")
        await it.put("agent/maintenance?enable=true")
        assert [(each["CheckID"], each["ServiceTags"]) for each in await it.get("health/state/any?consistent=")] == [
            ("_node_maintenance", []), ("fabio-1-ttl", tags), ("serfHealth", []), ("service:fabio-1:2", tags),
        ]  # fmt: skip
        assert [each["ServiceTags"] for each in await it.get("catalog/service/fabio?consistent=")] == [tags]
