"""The deployment guide's Python names act on the node that runs in the program."""

import io
import logging
import socket
import subprocess
import sys
from contextlib import asynccontextmanager

import anyio
import httpx2
import pytest
from free_ports import free_ports

from mpreg import Client
from mpreg.federation.federation_gossip import GossipProtocol, GossipStrategy
from mpreg.health import HealthChecker
from mpreg.logging import StructuredLogger
from mpreg.monitoring import MetricsCollector, PrometheusExporter
from mpreg.network import NetworkOptimizer
from mpreg.optimization import MemoryOptimizer
from mpreg.production import ProductionConfig, ProductionNode, pending
from mpreg.security import JWTAuth, RBACAuth, SecurityManager
from mpreg_core import (
    InvalidInputError,
    NotFoundError,
    OverloadedError,
    TransportError,
    UnauthenticatedError,
    UnavailableError,
)
from mpreg_node import ConfigProblems, tokens_of

pytestmark = pytest.mark.anyio

PLANES = ("gossip", "membership", "consensus", "routing")


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def own_environment(monkeypatch):
    monkeypatch.delenv("MPREG_CONFIG_PATH", raising=False)


def config(name="hub", tier="global", **settings):
    ports = {f"network.{plane}_port": 0 for plane in PLANES}
    own = {"network.listen_host": "127.0.0.1", "network.listen_port": 0, "monitoring.metrics_port": 0, **ports}
    return ProductionConfig(node_id=name, hub_tier=tier, settings={**own, **settings})


@pytest.fixture
async def node():
    async with ProductionNode(config()) as node:
        yield node


@asynccontextmanager
async def below(node):
    """A regional hub below the node: then there are connections, and somebody to gossip with."""
    peer = {"host": "127.0.0.1"} | {f"{plane}_port": at.port for plane, at in node._runner.endpoints.items()}
    async with ProductionNode(config("r", "regional", **{"node.parent_hub": "hub", "federation.peers.hub": peer})) as r:
        await until(r.api.ready)
        await until(lambda: len(node.api.consensus_status()["pools"][0]["voters"]) == 2)
        yield r


async def until(condition):
    with anyio.fail_after(10):
        while not condition():
            await anyio.sleep(0.01)


async def get(node, path, page="http", headers=None):
    """What the node answers on one of its two HTTP ports."""
    async with httpx2.AsyncClient(trust_env=False, headers=headers) as client:
        return await client.get(f"http://{node._runner.served[page]}{path}")


def test_a_configuration_has_the_guides_arguments_and_says_what_is_wrong():
    made = ProductionConfig(
        node_id="l", hub_tier="local", parent_hub="r", max_clusters=7, gossip_interval=0.5, consensus_threshold=0.5
    ).load()
    assert (made.node.parent_hub, made.hubs.max_clusters, made.gossip.options["interval"]) == ("r", 7, 0.5)
    with pytest.raises(ConfigProblems, match=r"hubs\.max_child_hubs: expected an integer from 1"):
        ProductionConfig(node_id="l", max_child_hubs=0)


@pytest.mark.slow
async def test_objects_that_were_made_first_act_on_the_node_when_it_starts():
    (port,) = free_ports(1)
    PrometheusExporter(port=port)
    NetworkOptimizer(tcp_nodelay=False)
    SecurityManager(authentication=JWTAuth(secret_key="s" * 32))
    gossip, checker = GossipProtocol("hub", fanout=5, strategy=GossipStrategy.RANDOM), HealthChecker()
    checker.register_check("gossip_again", gossip.health_check)
    checker.register_check("database", lambda: True)
    before = checker.check_health()
    assert (before["status"], before["checks"]["database"]["status"]) == ("unhealthy", "healthy")
    with pytest.raises(NotFoundError, match="has not started"):
        gossip.statistics()
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(TransportError):
        async with ProductionNode(config(**{"network.gossip_port": taken.getsockname()[1]})):
            pass
    made = ProductionNode(config())
    MemoryOptimizer(cleanup_interval=60.0).apply_to_node(made)
    async with made as node:
        assert (await get(node, "/api/status")).status_code == 401, "a start that failed uses nothing up"
        assert node._runner.served["metrics"].port == port
        in_force = node._runner._config
        assert (in_force.network.tcp_nodelay, in_force.memory.cleanup_interval) == (False, 60.0)
        assert [pool["strategy"] for pool in gossip.statistics()["pools"]] == ["random"]
        checks = (await get(node, "/health")).json()["checks"]
        assert (checks["database"]["status"], checks["gossip_again"]) == ("healthy", checks["gossip_protocol"])
    assert pending.waiting == []


@pytest.mark.slow
async def test_a_node_that_starts_again_from_its_configuration_takes_the_objects_again():
    SecurityManager(authentication=JWTAuth(secret_key="s" * 32))
    checker, same = HealthChecker(), config()
    checker.register_check("database", lambda: True)
    for _ in range(2):
        async with ProductionNode(same) as node:
            assert (await get(node, "/api/status")).status_code == 401
            assert "database" in (await get(node, "/health")).json()["checks"]
            assert checker.check_health()["status"] == "healthy"
        assert checker.check_health()["status"] == "unhealthy"
    async with ProductionNode(config()) as node:
        assert (await get(node, "/api/status")).status_code == 200


@pytest.mark.slow
async def test_a_part_of_a_node_is_healthy_only_while_the_node_runs():
    node, gossip = ProductionNode(config()), GossipProtocol("hub", strategy="random")
    checks = node.consensus_manager.health_check, gossip.health_check
    assert {check().status for check in checks} == {"unhealthy"}
    async with node:
        assert {check().status for check in checks} == {"healthy"}
    assert {check().status for check in checks} == {"unhealthy"}


@pytest.mark.slow
async def test_an_object_may_be_made_in_another_thread(node):
    await anyio.to_thread.run_sync(lambda: GossipProtocol("hub", strategy=GossipStrategy.RANDOM))
    assert [pool["strategy"] for pool in node.api.gossip_stats()["pools"]] == ["random"]


@pytest.mark.slow
async def test_an_object_with_an_id_waits_for_that_node(node):
    gossip = GossipProtocol("r", strategy=GossipStrategy.RANDOM)
    assert gossip.health_check().status == "unhealthy"
    async with below(node):
        assert {pool["strategy"] for pool in gossip.statistics()["pools"]} == {"random"}
        assert {pool["strategy"] for pool in node.api.gossip_stats()["pools"]} == {"hybrid"}


@pytest.mark.slow
def test_an_object_that_meets_no_node_warns_at_exit():
    program = "from mpreg.network import NetworkOptimizer; NetworkOptimizer(tcp_nodelay=True)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60)
    assert "NetworkOptimizer had no effect: no node started in this program" in done.stderr


@pytest.mark.slow
async def test_with_several_nodes_one_is_named(node):
    async with below(node):
        with pytest.raises(InvalidInputError, match="expected one node in this program, got hub, r"):
            HealthChecker()
        HealthChecker(node_id="r")


@pytest.mark.slow
async def test_a_bound_that_the_strategy_does_not_know_is_told(node, caplog):
    MemoryOptimizer(max_graph_cache_size=1000).apply_to_node(node)
    assert "memory.max_graph_cache_size: ignored: routing strategy hub has no such option" in caplog.text


@pytest.mark.slow
async def test_memory_is_bounded_and_shown(node):
    async with below(node) as r:
        for number in range(30):
            await r.api.publish(f"news.{number}", number)
        await until(lambda: MemoryOptimizer.held_by(node)["gossip_messages"] == 30)
        MemoryOptimizer(max_gossip_messages=5, max_consensus_proposals=1, cleanup_interval=60.0).apply_to_node(node)
        for number in range(30):
            await r.api.publish(f"more.{number}", number)
        await until(lambda: MemoryOptimizer.held_by(node)["gossip_messages"] == 5)
        await node.api.propose("a", 1, wait=False)
        assert MemoryOptimizer.held_by(node)["consensus_proposals"] == 1
        with pytest.raises(OverloadedError):
            await node.api.propose("b", 1, wait=False)


@pytest.mark.slow
async def test_network_options_change_the_sockets_that_are_open(node):
    async with below(node):
        sockets = [connection._socket for connection in node._runner.driver.transport.sockets._connections]
        assert {each.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for each in sockets} == {1}
        NetworkOptimizer(tcp_nodelay=False, node_id="hub")
        assert {each.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for each in sockets} == {0}


@pytest.mark.slow
async def test_gossip_goes_on_with_the_guides_options(node):
    gossip = GossipProtocol("hub", gossip_interval=0.5, fanout=5, strategy=GossipStrategy.RANDOM, batch_size=10)
    assert gossip.health_check().status == "healthy"
    assert [pool["strategy"] for pool in gossip.statistics()["pools"]] == ["random"]
    answer = (await get(node, "/api/config")).json()
    assert answer["gossip"] == {"strategy": "random", "interval": 0.5, "fanout": 5, "batch_size": 10}
    with pytest.raises(ConfigProblems, match="fanout"):
        GossipProtocol("hub", fanout=0)


async def test_registered_checks_are_part_of_the_nodes_health(node):
    checker = HealthChecker()
    checker.register_check("gossip_protocol", node.gossip_protocol.health_check)
    checker.register_check("gossip_again", node.gossip_protocol.health_check)
    checker.register_check("database", lambda: {"status": "degraded", "details": {"lag": 7}})
    answer = (await get(node, "/health")).json()
    assert (answer["status"], answer["checks"]["database"]) == (
        "degraded",
        {"status": "degraded", "details": {"lag": 7}},
    )
    assert answer["checks"]["gossip_again"] == answer["checks"]["gossip_protocol"]
    assert answer == checker.check_health()
    checker.register_check("database", lambda: False)
    assert (await get(node, "/health")).status_code == 503
    checker.register_check("database", lambda: {"status": "fine"})
    assert "ValidationError" in str(checker.check_health()["checks"]["database"])
    checker.register_check("database", lambda: {"status": "healthy", "details": {"pool": object()}})
    assert (await get(node, "/health")).json()["checks"]["database"]["status"] == "unhealthy"

    async def check():
        return True

    with pytest.raises(InvalidInputError, match="expected a plain function"):
        checker.register_check("database", check)


async def test_registered_metrics_are_on_the_page_of_the_port_asked_for(node):
    (port,) = free_ports(1)
    exporter, metrics = PrometheusExporter(port=port), MetricsCollector()
    orders, waiting = metrics.register_counter("shop_orders_total"), metrics.register_gauge("shop_waiting")
    seconds = metrics.register_histogram("shop_seconds")
    orders.inc()
    waiting.set(4)
    seconds.observe(0.2)
    await until(lambda: node._runner.served["metrics"].port == exporter.port == port)
    page = (await get(node, "/metrics", "metrics")).text
    for line in (
        "shop_orders_total 1.0",
        "shop_waiting 4.0",
        "shop_seconds_count 1.0",
        "federation_nodes_total 1.0",
    ):
        assert f"\n{line}\n" in page
    with pytest.raises(InvalidInputError, match="cannot set federation_nodes_total: the node measures it"):
        metrics.register_gauge("federation_nodes_total").set(3)
    assert page.count("# TYPE federation_nodes_total ") == 1


@pytest.mark.slow
async def test_a_metrics_port_that_is_taken_is_refused_and_the_pages_stay(node):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigProblems, match=f"cannot listen on 127.0.0.1:{port}: address already in use"):
            PrometheusExporter(port=port)
    assert (await get(node, "/health")).status_code == 200


@pytest.mark.slow
async def test_errors_come_out_as_they_are(node):
    with pytest.raises(ZeroDivisionError):
        async with ProductionNode(config("other")):
            1 / 0  # noqa: B018
    gossip = node._runner.endpoints["gossip"].port
    with pytest.raises(TransportError, match="something else listens there"):
        async with ProductionNode(config("other", **{"network.gossip_port": gossip})):
            pass


@pytest.mark.slow
async def test_callers_need_a_token_with_a_role_from_now_on(node):
    before = node._runner.served["http"]
    SecurityManager(
        authentication=JWTAuth(secret_key="s" * 32, token_expiry=3600, issuer="mpreg-federation"),
        authorization=RBACAuth(roles={"boss": ["read", "write", "admin"], "guest": ["read"]}),
    )
    await until(lambda: node._runner.served["http"] is not before)
    assert (await get(node, "/api/status")).status_code == 401
    tokens = tokens_of(node.config.load())
    now_s = int(node.api.members()[0].since)
    guest, boss = ({"authorization": f"Bearer {tokens.issue('ann', role, now_s, 3600)}"} for role in ("guest", "boss"))
    assert (await get(node, "/api/status", headers=guest)).status_code == 200
    hub = str(node._runner.endpoints["routing"])
    with pytest.raises(UnauthenticatedError):
        async with Client(hub):
            pass
    async with Client(hub, token=boss["authorization"].removeprefix("Bearer ")) as client:
        assert client.hub == "hub"
    async with httpx2.AsyncClient(trust_env=False) as client:
        drain = f"http://{node._runner.served['http']}/admin/drain"
        codes = [(await client.post(drain, headers=headers)).status_code for headers in (guest, boss)]
    assert codes == [403, 202]


def test_a_permission_that_does_not_exist_is_refused():
    with pytest.raises(InvalidInputError, match="guest: expected the permissions admin, write, read, got 'look'"):
        RBACAuth({"guest": ["look"]}).names("viewer")


async def test_log_lines_have_the_fields_and_the_node(node):
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(logging.Formatter("%(levelname)s %(funcName)s - %(message)s"))
    logger = StructuredLogger("shop")
    logger.logger.addHandler(handler)
    try:
        logger.warning("%d%% of %s", 5, "all", extra={"region": "us-east", "load": "7%"})
    finally:
        logger.logger.removeHandler(handler)
    here = "test_log_lines_have_the_fields_and_the_node"
    assert stream.getvalue() == f"WARNING {here} - 5% of all node_id=hub region=us-east hub_tier=global load=7%\n"


def test_a_wrong_log_line_harms_no_program(capsys):
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    logger = StructuredLogger("shop")
    logger.logger.addHandler(handler)
    logger.logger.propagate = False  # pytest's own handler raises
    try:
        logger.warning("%(a)s of a mapping", {"a": 1}, extra={"load": "7%"})
        logger.warning("%d is no number", "x")
    finally:
        logger.logger.removeHandler(handler)
        logger.logger.propagate = True
    assert stream.getvalue() == "1 of a mapping load=7%\n"
    assert "Logging error" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_ends_step_by_step_and_loses_no_request(node):
    begun, go_on, replies = anyio.Event(), anyio.Event(), []

    async def slow(request):
        begun.set()
        await go_on.wait()
        return "done"

    async with below(node) as r:
        await r.api.serve("slow", slow)

        async def ask():
            replies.append((await r.api.request("slow", None)).payload)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask)
            await begun.wait()
            await r.stop_accepting_requests()
            with pytest.raises(UnavailableError, match="draining"):
                await node.api.request("slow", None, target="r", timeout=0.5)
            await r.finish_current_requests(timeout=0.1)
            assert replies == []
            go_on.set()
            await r.finish_current_requests(timeout=5.0)
            assert replies == ["done"]
            await r.announce_departure()
            await until(lambda: [view.member.status for view in node.api.members()] == ["alive", "left"])
            await r.stop()
        await r.stopped()
