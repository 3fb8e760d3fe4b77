"""A node that runs goes on with another configuration, and its program may end it step by step."""

import socket
from contextlib import asynccontextmanager, suppress

import anyio
import httpx2
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_core import MpregError, OverloadedError
from mpreg_node import ConfigProblems
from mpreg_node.api import reload as changing
from mpreg_node.config.model import AuthenticationSection, Choice

pytestmark = pytest.mark.anyio


def other(runner, **sections):
    """The node's configuration with other keys: `memory={"cleanup_interval": 1.0}`."""
    config = runner._config
    for section, keys in sections.items():
        changed = keys if section == "tiers" else structs.replace(getattr(config, section), **keys)
        config = structs.replace(config, **{section: changed})
    return config


@asynccontextmanager
async def pair(node):
    """A global and a regional hub: the runner of the first, and both as they run."""
    above = node("g", "global", "us")
    async with above as g, node("r", "regional", "us", above) as r:
        await until(lambda: len(g.members()) == 2 and r.ready())
        await until(lambda: len(g.consensus_status()["pools"][0]["voters"]) == 2)
        yield above, g, r


@pytest.mark.slow
async def test_a_strategy_goes_on_with_other_options_in_the_same_pool(node):
    async with pair(node) as (runner, g, r):
        runner.change(other(runner, gossip={"strategy": "random", "options": {"fanout": 7}}))
        (stack,) = g._driver.core.state.lowest_first()
        assert (stack.gossip.part.strategy, stack.gossip.machine._options.fanout) == ("random", 7)
        assert runner.driver.core.state.parts_of("global").gossip.strategy == "random", "for the next pool as well"
        assert (await g.gossip_test())["reached"] == 1
        assert (await r.gossip_test())["reached"] == 1


async def test_what_a_pool_has_decided_is_stronger_than_the_configuration(node):
    """So the new strategy can be written into the configuration, too, and the node needs no restart."""
    runner = node("g", "global", "us")
    async with runner as g:
        assert (await g.feature("swap").swap("global", "gossip", "plumtree")).done
        runner.change(other(runner, gossip={"strategy": "plumtree"}))
        runner.change(other(runner, gossip={"strategy": "random"}))
        (stack,) = g._driver.core.state.lowest_first()
        assert stack.gossip.part.strategy == "plumtree"


@pytest.mark.slow
async def test_connections_that_are_open_take_other_options(node):
    async with pair(node) as (runner, g, _):
        connections = list(runner.driver.transport.sockets._connections)
        assert connections
        runner.change(other(runner, network={"tcp_nodelay": False, "tcp_keepalive": False}))
        for connection in connections:
            assert connection._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) == 0
            assert connection._socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 0
        assert (await g.gossip_test())["reached"] == 1


@pytest.mark.slow
async def test_proposals_of_a_node_are_bounded(node):
    async with pair(node) as (runner, g, _):
        runner.change(other(runner, memory={"max_consensus_proposals": 1}))
        first = await g.propose("a", 1, wait=False)
        with pytest.raises(OverloadedError, match="1 proposals are in flight at this node"):
            await g.propose("b", 1, wait=False)
        await until(lambda: any(each.id == first.id and each.decided for each in g.proposals()))
        assert (await g.propose("b", 1)).status == "committed"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sections", "path"),
    [
        ({"node": {"region": "eu"}}, "node.region"),
        ({"network": {"gossip_port": 7}}, "network.gossip_port"),
        ({"consensus": {"options": {"threshold": 1.0, "retry_interval": 0.05}}}, "consensus.threshold"),
        ({"tiers": {"global": {"consensus": Choice(options={"threshold": 1.0})}}}, "tiers.global.consensus.threshold"),
        ({"gossip": {"strategy": "plumtree"}}, "gossip.strategy"),
        ({"gossip": {"options": {"fanout": 0}}}, "gossip.fanout"),
        ({"security": {"gossip_keys": ("a" * 43 + "=",)}}, "security.gossip_keys"),
        ({"security": {"gossip_keys_optional": True}}, "security.gossip_keys_optional"),
    ],
)
async def test_what_needs_a_restart_or_is_wrong_is_refused_as_a_whole(node, sections, path):
    runner = node("g", "global", "us")
    async with runner as g:
        with pytest.raises(ConfigProblems) as refused:
            runner.change(other(runner, memory={"cleanup_interval": 1.0}, **sections))
        assert [problem.path for problem in refused.value.problems] == [path]
        assert g._driver.core.state.settings.cleanup_ns == 300e9


@pytest.mark.slow
async def test_the_http_api_asks_for_tokens_from_now_on(node):
    runner = node("g", "global", "us", services=True, monitoring={"metrics_port": 0})

    async with runner, httpx2.AsyncClient(trust_env=False) as client:
        before = runner.served["http"]
        assert (await client.get(f"http://{before}/api/status")).status_code == 200
        runner.change(other(runner, security={"authentication": AuthenticationSection(secret_key="s" * 32)}))
        await until(lambda: runner.served["http"] is not before)  # port 0 may give the same port again
        assert (await client.get(f"http://{runner.served['http']}/api/status")).status_code == 401


async def test_options_of_a_transport_that_cannot_change_need_a_restart_and_others_do_not(node, monkeypatch):
    runner = node("g", "global", "us")
    async with runner as g:
        monkeypatch.delattr(type(runner.driver.transport.sockets), "change")
        runner.change(other(runner, memory={"cleanup_interval": 1.0}))
        assert g._driver.core.state.settings.cleanup_ns == 1e9
        with pytest.raises(ConfigProblems) as refused:
            runner.change(other(runner, network={"tcp_nodelay": False}))
        assert [problem.path for problem in refused.value.problems] == ["network.tcp_nodelay"]


@pytest.mark.slow
async def test_metrics_are_switched_on_unless_their_port_is_taken(node):
    runner = node("g", "global", "us", services=True, monitoring={"metrics_enabled": False})
    async with runner:
        assert list(runner.served) == ["http"]
        with socket.create_server(("127.0.0.1", 0)) as taken:
            wanted = {"metrics_enabled": True, "metrics_port": taken.getsockname()[1]}
            with pytest.raises(
                ConfigProblems, match=r"monitoring\.metrics_port: cannot listen on .*choose another port"
            ):
                runner.change(other(runner, monitoring=wanted))
        runner.change(other(runner, monitoring=wanted))
        await until(lambda: "metrics" in runner.served)
        runner.change(other(runner, memory={"cleanup_interval": 1.0}))  # its own port is no reason to refuse


@pytest.mark.slow
async def test_services_that_cannot_start_anew_are_tried_again_and_the_node_goes_on(node, monkeypatch):
    monkeypatch.setattr(changing, "_taken_port", lambda before, after: ())  # somebody is quicker than the check
    runner = node("g", "global", "us", services=True, monitoring={"metrics_port": 0})
    async with runner as g:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port, before = taken.getsockname()[1], runner.served["http"]
            runner.change(other(runner, monitoring={"metrics_port": port}))
            await anyio.sleep(0.2)
            assert g.ready()
        await until(lambda: runner.served["http"] is not before)
        assert runner.served["metrics"].port == port


@pytest.mark.slow
async def test_whoever_runs_a_node_hears_when_it_is_asked_to_stop(node):
    runner = node("g", "global", "us")
    async with runner as g, anyio.create_task_group() as tasks:
        heard = anyio.Event()

        async def wait():
            await runner.wait_stopped()
            heard.set()

        tasks.start_soon(wait)
        await anyio.wait_all_tasks_blocked()
        assert not heard.is_set()
        await g.shutdown()
        with anyio.fail_after(5):
            await heard.wait()
        assert g.status().node.state == "draining"


@pytest.mark.slow
async def test_a_program_that_waited_for_its_requests_waits_no_second_time(node):
    async def forever(request):
        await anyio.sleep_forever()

    runner = node("g", "global", "us")
    with anyio.fail_after(10):
        async with runner as g, anyio.create_task_group() as tasks:
            await g.serve("forever", forever)

            async def ask():
                with suppress(MpregError):
                    await g.request("forever", None, timeout=60)

            tasks.start_soon(ask)
            await until(lambda: runner.driver.under_way)
            await runner.finish(0.1)
            tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_program_may_end_its_node_step_by_step(node):
    above = node("g", "global", "us")
    async with above as g:
        runner = node("r", "regional", "us", above)
        async with runner as r:
            await until(lambda: len(g.members()) == 2 and r.ready())
            await r.state.put("lock", "r", consistency="linearizable", ephemeral=True)
            await until(lambda: len(g.state.list("lock")[0]) == 1)
            await runner.finish(1.0)
            assert r.status().node.state == "draining"
            await runner.leave()
            await until(lambda: g.members()[1].member.status == "left")
            assert g.state.list("lock")[0] == [], "given back, not left to its lease"
