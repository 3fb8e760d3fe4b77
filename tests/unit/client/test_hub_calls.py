"""What a client has its hub do: the same as a program that runs a node, on every backend."""

import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import lasting_ports, port_of, until

from mpreg_client import Client
from mpreg_client.catalog import registrations as registered
from mpreg_client.wire import services
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    UnavailableError,
)
from mpreg_node.api import rpc as answering
from mpreg_node.security.jwt import Tokens

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def hub_and_client(node, **options):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub), **options) as client:
        yield running, client


@pytest.mark.slow
async def test_a_client_reads_and_writes_the_keys_of_its_hub(node):
    async with hub_and_client(node) as (hub, client):
        written = await client.state.put("limits/load", 0.8, scope="pool")
        assert await client.state.get("limits/load", scope="pool") == await hub.state.get("limits/load", scope="pool")
        with pytest.raises(ConflictError, match="read the key again") as conflict:
            await client.state.put("limits/load", 0.9, scope="pool", if_version="another")
        assert (conflict.value.definite, conflict.value.where) == (True, "hub")
        await client.state.put("limits/load", 0.9, scope="pool", if_version=written.version)
        await client.state.delete("limits/load", scope="pool")
        with pytest.raises(NotFoundError, match="there is no key 'limits/load'"):
            await client.state.get("limits/load", scope="pool")


@pytest.mark.slow
async def test_a_linearizable_key_is_created_once_and_renewed_by_its_holder(node):
    async with hub_and_client(node) as (_, client):
        held = await client.state.put("leader", "me", scope="pool", if_absent=True, ttl=5)
        with pytest.raises(ExistsError):
            await client.state.put("leader", "you", scope="pool", if_absent=True, ttl=5)
        await client.state.renew("leader", held.index, scope="pool")
        with pytest.raises(ConflictError, match="the lease has ended"):
            await client.state.renew("leader", held.index - 1, scope="pool")
        found = await client.state.get("leader", scope="pool", consistency="linearizable")
        assert (found.value, found.index, found.version) == ("me", held.index, held.version)


@pytest.mark.slow
async def test_a_long_list_comes_in_several_answers(node, monkeypatch):
    monkeypatch.setattr(answering, "ANSWER_BYTES_MAX", 500)
    async with hub_and_client(node) as (hub, client):
        for number in range(12):
            await hub.state.put(f"k/{number:02}", number, scope="pool")
            await hub.state.put(f"k/{number:02}", number, scope="region", consistency="eventual")
        await hub.state.put("other", 1, consistency="eventual")
        found = await client.state.list("k/")
        assert found == hub.state.list("k/")[0]
        assert len(found) == 24
        assert [entry.value for entry in await client.state.list("k/0", scope="pool")] == list(range(10))


async def test_members_and_clusters_are_those_that_the_hub_knows(node):
    async with hub_and_client(node) as (_, client):
        (me,) = await client.members()
        assert (me.id, me.pool, me.tier, me.status) == ("hub", "local:hub", "local", "alive")
        cluster = Cluster(id="shop", services=("pay",), endpoints=("http://127.0.0.1:9000/",))
        assert (await client.register(cluster)).hub == "hub"
        assert (await client.heartbeat("shop", load=0.5)).load == 0.5
        (found,) = await client.discover("pay")
        assert (found.cluster, found.load) == ("shop", 0.5)
        await client.deregister("shop")
        assert list(await client.discover("pay")) == []
        with pytest.raises(NotFoundError):
            await client.deregister("shop")


@pytest.mark.slow
async def test_a_pool_decides_what_a_client_proposes(node):
    async with hub_and_client(node) as (hub, client):
        decided = await client.propose("max_load", 0.8, scope="pool")
        assert (decided.status, decided.value) == ("committed", 0.8)
        assert (await hub.state.get("max_load", scope="pool")).value == 0.8


@pytest.mark.slow
async def test_a_client_hears_what_happens_at_its_hub(node):
    async with hub_and_client(node) as (hub, client), client.events() as events:
        await hub.state.put("a", 1, scope="pool", consistency="eventual")
        await hub.state.put("b", 2, scope="pool", consistency="eventual")
        with anyio.fail_after(5):
            seen = [await anext(events), await anext(events)]
        assert [(each.node, each.event["type"], each.event["key"]) for each in seen] == [
            ("hub", "StateChanged", "a"),
            ("hub", "StateChanged", "b"),
        ]


@pytest.mark.slow
async def test_wrong_input_is_an_error_of_mpreg_that_says_what_to_do(node):
    async with hub_and_client(node) as (hub, client):
        with pytest.raises(InvalidInputError, match="expected a JSON value"):
            await client.state.put("a", object())
        for way in (client.state.put, hub.state.put, client.propose):
            with pytest.raises(InvalidInputError, match="expected a JSON value, got bytes: encode them as a string"):
                await way("a", b"a photo")
        with pytest.raises(InvalidInputError, match="expected a timeout over 0"):
            await client.state.get("a", timeout="soon")
        with pytest.raises(InvalidInputError, match="scope: expected pool, region, federation, got 'planet'"):
            await client.state.get("a", scope="planet")
        with pytest.raises(InvalidInputError, match=r"Expected `str`, got `int` - at `\$.key`"):
            await client.state.get(7)
        with pytest.raises(InvalidInputError, match="expected an instance id"):
            await client.register(Cluster(id="a b", services=("a",)))
    with pytest.raises(UnavailableError, match="use it within `async with`"):
        await client.state.get("a")


async def test_a_viewer_reads_and_writes_nothing(node):
    secret = "0123456789abcdef0123456789abcdef"
    token = Tokens("mpreg", issuer="i", secret=secret).issue("me", "viewer", int(time.time()), 60)
    security = {"authentication": {"method": "jwt", "secret_key": secret, "issuer": "i"}}
    hub = node("hub", "local", "us", security=security)
    async with hub as running, Client(port_of(hub), token=token) as client:
        await running.state.put("k", 1, scope="pool")
        assert [entry.value for entry in await client.state.list("k")] == [1]
        assert (await client.state.get("k", scope="pool")).value == 1
        assert await anext(client.state.watch("k", int, scope="pool")) == 1
        assert len(await client.members()) == 1
        assert not await client.discover("nothing")
        for write in (
            client.state.put("k", 2, scope="pool"),
            client.state.delete("k", scope="pool"),
            client.state.renew("k", 1, scope="pool"),
            client.propose("k", 2, scope="pool"),
            client.register(Cluster(id="a", services=("a",))),
        ):
            with pytest.raises(ForbiddenError, match="needs the role operator"):
                await write


def test_every_read_is_a_service_that_a_node_has():
    assert {value for name, value in vars(services).items() if name.isupper() and name != "READS"} >= services.READS


@pytest.mark.slow
async def test_a_cluster_is_registered_again_if_its_hub_lost_it(node, monkeypatch):
    monkeypatch.setattr(registered, "LOOK_S", 0.01)
    shop = Cluster(id="shop", services=("pay",), endpoints=("http://127.0.0.1:9/",))
    first, ends, ended = node("hub", "local", "us", network=lasting_ports()), anyio.Event(), anyio.Event()

    async def live(*, task_status):
        async with first:
            task_status.started(int(port_of(first).rpartition(":")[2]))
            await ends.wait()
        ended.set()

    async with anyio.create_task_group() as tasks:
        port = await tasks.start(live)
        async with Client(f"127.0.0.1:{port}") as client:
            await client.register(shop)
            await client.register(Cluster(id="gone", services=("pay",)))
            await client.deregister("gone")
            ends.set()
            await ended.wait()
            async with node("hub", "local", "us", network={"routing_port": port}) as second:
                await until(lambda: [each.id for each in second.clusters()] == ["shop"])
                await second.deregister("shop")
                assert (await client.heartbeat("shop", load=0.5)).load == 0.5
                with pytest.raises(NotFoundError):
                    await client.heartbeat("gone")


async def test_a_cluster_that_is_still_known_is_not_registered_twice(monkeypatch):
    monkeypatch.setattr(registered, "LOOK_S", 0.001)
    shop, looks = Cluster(id="shop", services=("pay",)), []

    class Hub:
        async def discover(self, service, *, limit):
            looks.append(service)
            return [SimpleNamespace(cluster="shop", status="unknown" if len(looks) == 3 else "healthy")]

        async def register(self, cluster):
            assert cluster is shop
            looks.append("registered")

    links, known = ["first"], registered.ClientRegistrations()
    known.instances["shop"] = shop
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(known.run, Hub(), lambda: links[-1])
        await anyio.wait_all_tasks_blocked()
        links.append("second")
        await until(lambda: "registered" in looks)
        links.append("third")
        await until(lambda: len(looks) == 4 + registered.LOOKS)
        tasks.cancel_scope.cancel()
    assert looks == ["pay", "pay", "pay", "registered", *["pay"] * registered.LOOKS]


@pytest.mark.slow
@pytest.mark.parametrize("time", [-1, 1e300, 1e308])
async def test_no_caller_fills_the_log_or_waits_for_ever(node, caplog, time):
    """A program may speak to a hub without the client library."""
    hub = node("hub", "local", "us")
    linearizable = {"key": "k", "scope": "pool", "consistency": "linearizable", "timeout": time}
    async with hub, Client(port_of(hub)) as client:
        for service, call in (
            ("mpreg.get", linearizable),
            ("mpreg.put", {**linearizable, "value": 1}),
            ("mpreg.propose", {"key": "k", "value": 1, "scope": "pool", "timeout": time}),
            ("mpreg.state", {"verb": "get", "key": "k", "scope": "pool", "timeout": time}),
            ("mpreg.events", {"wait": time}),
        ):
            with pytest.raises(InvalidInputError, match="float"):
                await client.request(service, call)
    assert not [record for record in caplog.records if record.exc_info]
