"""The catalog over HTTP: pages, filters, names and watches."""

import json
from contextlib import asynccontextmanager

import httpx2
import pytest
from msgspec.structs import replace

from mpreg_admin_http.routes import services as routes_services
from mpreg_core import Instance, Traffic


def instance(service, id, **more):
    place = {"kind": "application", "node": "a", "hub": "a", "region": "eu", "status": "healthy"}
    return Instance(service=service, id=id, **place | more)


@pytest.fixture(autouse=True)
def catalog(node, monkeypatch):
    """Ten services, of which the node gives three at a time."""
    monkeypatch.setattr(routes_services, "PAGE", 3)
    monkeypatch.setattr("mpreg_client.catalog.service_watch.POLL_S", 0.01)
    node.instances = [instance(f"s{number}", f"i{number}", tags={"v": str(number % 2)}) for number in range(10)]
    node.instances.append(instance("s8", "far", region="us", status="unhealthy", tags={"v": "0", "gpu": "a"}))


def listed(client, query=""):
    answer = client.get(f"/api/services?{query}").json()
    return "".join(each["name"][1] for each in answer["services"]), answer["next"]


@pytest.mark.parametrize(
    ("query", "found"),
    [
        ("", ("0123456789", None)),
        ("limit=2", ("01", "s1")),
        ("limit=4&after=s1", ("2345", "s5")),
        ("limit=4&after=s5", ("6789", None)),
        ("status=unhealthy&limit=1", ("8", "s8")),
        ("status=degraded", ("", None)),
        ("region=us", ("8", None)),
        ("tag=v=1&limit=2", ("13", "s3")),
        ("tag=v=0&tag=gpu", ("8", None)),
        ("tag=gpu=b", ("", None)),
        ("name=i4", ("4", None)),
    ],
)
def test_the_list_is_filtered_and_says_if_more_follows(client, query, found):
    assert listed(client, query) == found


@pytest.mark.parametrize(
    ("path", "status", "words"),
    [
        ("/s10", 404, "no service or instance 's10'"),
        ("/", 404, "expected the name of a service"),
        ("?tag=v&tag=cpu", 404, "no tag 'cpu'"),
        ("/s1?tag=cpu", 404, "no tag 'cpu'"),
        ("?tag==1", 400, "NAME=VALUE"),
        ("/s1?region=moon", 404, "no region 'moon'"),
        ("/watch?region=moon", 404, "no region 'moon'"),
        ("?region=eu&region=us", 400, "each parameter once"),
        ("?status=sick", 400, "unhealthy or unknown, got 'sick'"),
    ],
)
def test_what_is_unknown_is_an_error(client, path, status, words):
    answer = client.get(f"/api/services{path}")
    assert answer.status_code == status
    assert words in answer.json()["error"]["message"]


@pytest.mark.slow
def test_a_service_has_its_instances_and_the_nodes_that_did_not_answer(client, node):
    node.unreachable = ["r"]
    answer = client.get("/api/services/s8").json()
    assert [each["id"] for each in answer["instances"]] == ["i8", "far"]
    assert [answer[key] for key in ("status", "available", "total", "unreachable")] == ["degraded", 1, 2, ["r"]]
    assert client.get("/api/services").json()["unreachable"] == ["r"]


@pytest.mark.slow
def test_a_name_may_have_any_character_and_an_id_several_services(client, node):
    busy = Traffic(2.0, 0.5, 1.0, 1.0, ((40, 60),))
    node.instances = [instance(name, "k", traffic=busy) for name in ("a.b/c ü?", "watch")]
    assert client.get("/api/services/a.b%2Fc%20%C3%BC%3F").json()["name"] == "a.b/c ü?"
    assert client.get("/api/services?name=watch").json()["services"][0]["name"] == "watch"
    answer = client.get("/api/services/k").json()
    assert ([each["service"] for each in answer["instances"]], answer["traffic"]["rate"]) == (["a.b/c ü?", "watch"], 4)


def test_a_cluster_of_a_hub_that_cannot_be_asked_is_shown_as_the_catalog_has_it(client):
    cluster = client.get("/api/registry/clusters/far").json()
    assert (cluster["services"], cluster["region"], cluster["status"]) == (["s8"], "us", "unhealthy")
    assert client.get("/api/registry/clusters/s8").status_code == 404, "a service is no cluster"


@asynccontextmanager
async def watching(service, node, path):
    async with (
        service(node) as running,
        httpx2.AsyncClient(trust_env=False) as client,
        client.stream("GET", f"http://{running.http}{path}") as answer,
    ):
        lines = answer.aiter_lines()

        async def event():
            while not (line := await anext(lines)).startswith("data: "):
                pass
            data = json.loads(line.removeprefix("data: "))
            return data["name"], data["status"], len(data["instances"])

        yield event


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_watch_of_all_sends_each_service_and_then_only_those_that_change(node, service):
    async with watching(service, node, "/api/services/watch") as event:
        assert [(await event())[0] for _ in range(10)] == [f"s{number}" for number in range(10)]
        node.instances[1] = replace(node.instances[1], load=0.5)
        node.instances[2] = replace(node.instances[2], status="unhealthy")
        assert await event() == ("s2", "unhealthy", 1)
        del node.instances[3]
        assert await event() == ("s3", "unknown", 0)


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_watch_of_one_service_waits_until_it_is_there(node, service):
    async with watching(service, node, "/api/services/new/watch") as event:
        assert await event() == ("new", "unknown", 0)
        node.instances += [instance("other", "j"), instance("new", "k")]
        assert await event() == ("new", "healthy", 1)
        node.instances.pop()
        assert await event() == ("new", "unknown", 0)
