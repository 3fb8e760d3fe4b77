"""Federations whose hubs meet over NATS servers, which fail."""

import base64
import time
from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest
from free_ports import free_ports
from nats_servers import NatsServer, nats_server
from real_nodes import lasting_ports, node, plugins, until

from mpreg_core import MemberChanged, MpregError, UnavailableError

__all__ = ["nats_server", "node", "plugins"]

pytestmark = pytest.mark.anyio

KEYS = {"gossip_keys": [base64.b64encode(bytes(32)).decode()]}
AWAY_S = 8
"""Longer than the failure detector waits."""

BACK_S = 2


@pytest.fixture
def anyio_backend():
    return "asyncio"


def over(*servers):
    return {"global": {"transport": {"strategy": "nats", "servers": [server.url for server in servers]}}}


def in_global(api):
    """How many members of the global pool a node sees alive."""
    return sum(seen.pool == "global" and seen.member.status == "alive" for seen in api.members())


class Federation:
    """A global hub, two regional hubs that know it over NATS, and a local hub below one of them."""

    def __init__(self, node, *servers):
        self._node = partial(node, security=KEYS, tiers=over(*servers))
        self._stack = AsyncExitStack()
        self.failed = []

    async def __aenter__(self):
        await self._stack.__aenter__()
        tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._stack.callback(tasks.cancel_scope.cancel)
        g = self._node("g", "global", "g")
        self.g = await self._stack.enter_async_context(g)
        regional = [self._node(name, "regional", name, g) for name in "rs"]
        self.r, self.s = [await self._stack.enter_async_context(runner) for runner in regional]
        self.below = await self._stack.enter_async_context(self._node("l", "local", "r", regional[0]))
        await until(lambda: self.below.ready() and all(in_global(api) == 3 for api in (self.g, self.r, self.s)), 20)
        for api in (self.g, self.r, self.s):
            tasks.start_soon(self._watch, api)
        return self

    async def __aexit__(self, *error):
        return await self._stack.__aexit__(*error)

    async def _watch(self, api):
        async with api.events() as events:
            async for shown in events:
                if isinstance(shown.event, MemberChanged) and shown.event.change == "failed":
                    self.failed.append(shown.event.member.id)

    async def answers(self):
        try:
            return (await self.below.request("mpreg.echo", 1, target="s", timeout=0.5)).payload == 1
        except MpregError:
            return False

    async def until_it_answers(self, within_s=10):
        begin = time.monotonic()
        while not await self.answers():
            assert time.monotonic() - begin < within_s


@pytest.mark.slow
async def test_if_the_server_is_away_nobody_is_failed_and_all_are_back_soon_after_its_return(node):
    with NatsServer() as server:
        async with Federation(node, server) as federation:
            await federation.until_it_answers()
            await federation.g.state.put("level", 7, scope="federation")  # others may hear of it only later
            server.stop()
            await until(lambda: federation.r.health().checks["transport"].status == "degraded", 5)
            reasons = str(federation.r.health().checks["transport"].details)
            assert f"no member of the global pool is reachable: {server.url}: " in reasons, reasons
            await anyio.sleep(AWAY_S)
            server.start()
            await federation.until_it_answers(BACK_S)
            await until(lambda: federation.r.health().checks["transport"].status == "healthy", 5)
            with anyio.fail_after(10):
                assert await anext(aiter(federation.s.state.watch("level"))) == 7
            assert federation.failed == []


@pytest.mark.slow
async def test_a_join_drops_no_frame_as_forged(node, nats_server, caplog):
    async with Federation(node, nats_server) as federation:
        await federation.until_it_answers()
    assert [line for line in caplog.messages if "forged" in line] == []


@pytest.mark.slow
async def test_health_and_the_doctor_name_a_permission_that_is_withdrawn(node, tmp_path):
    file = tmp_path / "server.conf"
    config = "no_auth_user: me\nauthorization: {users: [{user: me, password: open, permissions: {publish: '%s'}}]}"
    file.write_text(config % "mpreg.>")
    with NatsServer(f"--config={file}") as server:
        top = node("g", "global", "g", security=KEYS, tiers=over(server))
        async with top as g, node("r", "regional", "r", top, security=KEYS, tiers=over(server)) as r:
            await until(lambda: in_global(g) == in_global(r) == 2, 20)
            file.write_text(config % "other.>")
            server.reload()
            await until(lambda: "permissions violation for publish" in str(g.health().checks["transport"]), 20)
            assert g.health().status == "degraded"
            assert "permissions violation for publish" in str(g.findings())


@pytest.mark.slow
async def test_under_load_another_server_takes_over_for_one_that_dies(node):
    ports = free_ports(2)
    routes = ",".join(f"nats://127.0.0.1:{port}" for port in ports)
    cluster = [("--cluster", f"nats://127.0.0.1:{port}", "--routes", routes) for port in ports]
    with NatsServer(*cluster[0]) as first, NatsServer(*cluster[1]) as second:
        async with Federation(node, first, second) as federation, anyio.create_task_group() as tasks:
            done = []

            async def ask():
                while True:
                    done.append(await federation.answers())

            for _ in range(8):
                tasks.start_soon(ask)
            await until(lambda: len(done) > 100)
            first.stop()
            await until(lambda: not all(done) or len(done) > 1000, 20)
            begin = len(done)
            await until(lambda: sum(done[begin:]) > 200, 20)
            tasks.cancel_scope.cancel()
        assert federation.failed == []


@pytest.mark.slow
async def test_a_pool_moves_to_nats_and_back_one_member_after_the_other(node, nats_server):
    runners, apis, ends, tasks_end = {}, {}, {}, {}

    async def run(name, tiers, *, task_status):
        known = runners[name].endpoints if name in runners else {}
        ports = {f"{plane}_port": endpoint.port for plane, endpoint in known.items()} or lasting_ports()
        place = ("g", "global", "g") if name == "g" else (name, "regional", name, runners["g"])
        runners[name] = node(*place, security=KEYS, tiers=tiers, network=ports)
        ends[name], tasks_end[name] = anyio.Event(), anyio.Event()
        async with runners[name] as apis[name]:
            task_status.started()
            await ends[name].wait()
        tasks_end[name].set()

    async def restart(name, tiers):
        """On the same ports."""
        ends[name].set()
        await tasks_end[name].wait()
        await tasks.start(run, name, tiers)

    def are_whole():
        return [in_global(api) for api in apis.values()] == [3, 3, 3] and all(api.ready() for api in apis.values())

    async with anyio.create_task_group() as tasks:
        for name in "grs":
            await tasks.start(run, name, {})
        await until(are_whole, 20)
        for tiers in (over(nats_server), {}):
            for name in "srg":
                await restart(name, tiers)
                await until(are_whole, 20)
                for asker, asked in ("gr", "rs", "sg"):
                    reply = await apis[asker].request("mpreg.echo", name, target=asked, timeout=5, idempotent=True)
                    assert reply.payload == name
            by = {pool.strategies["transport"] for api in apis.values() for pool in api.status().pools[-1:]}
            assert by == ({"nats"} if tiers else {"tcp"})
        for end in ends.values():
            end.set()


async def test_a_pool_changes_to_nats_only_if_its_members_reach_the_server(node, nats_server):
    top = node("g", "global", "g", security=KEYS)
    async with top as g, node("r", "regional", "r", top, security=KEYS) as r:
        await until(lambda: in_global(g) == in_global(r) == 2)
        swap = r.feature("swap").swap
        nobody = f"nats://127.0.0.1:{free_ports(1)[0]}"
        with pytest.raises(UnavailableError, match=f"g: {nobody}: .*; r: {nobody}: "):
            await swap("global", "transport", "nats", {"servers": [nobody]})
        assert (await swap("global", "transport", "nats", {"servers": [nats_server.url]})).done
        await until(lambda: {api.status().pools[-1].strategies["transport"] for api in (g, r)} == {"nats"})
        assert (await r.request("mpreg.echo", 1, target="g")).payload == 1
        assert all(api.health().checks["transport"].status == "healthy" for api in (g, r))
