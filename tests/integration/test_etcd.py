"""Nodes whose pool is decided by a real etcd: through its silence, and through the death of nodes."""

import json
import signal

import pytest
from etcd_servers import Etcd, needs_etcd, needs_etcdctl

pytestmark = [pytest.mark.integration, pytest.mark.slow, needs_etcd]

HUB, ONE, TWO = NAMES = ("hub", "one", "two")


@pytest.fixture
def servers(tmp_path):
    with Etcd(tmp_path) as servers:
        servers.wait()
        yield servers


@pytest.fixture
def nodes(tools, tmp_path, servers):
    made, ports = {}, {name: tools.free_ports() for name in NAMES}
    peers = {name: tools.peer_of(ports[name]) for name in ports}
    for name in NAMES:
        tier, parent = ("local", None) if name == HUB else ("cluster", HUB)
        sections = {"network": {"listen_host": "127.0.0.1"}, "federation": {"peers": peers}}
        config = tools.guide_config(name, tier, "us-east", parent, **sections)
        config["consensus"] = {"strategy": "etcd", "endpoints": list(servers.endpoints), "timeout": 1}
        made[name] = tools.node(tmp_path, config, ports=ports[name]).start()
    for node in made.values():
        tools.until(lambda node=node: node.answers("/livez"), 30, f"{node.id} serves")
    tools.until(lambda: len(made[HUB].members("local:hub")) == len(NAMES), 30, "the pool is complete")
    return made


def value(node, key="k"):
    """What a strict read gives."""
    return node.ask("GET", f"/api/state/{key}?scope=pool&consistency=linearizable")[1].get("value")


def write(node, value, key="k"):
    """The status of a strict write."""
    return node.ask("PUT", f"/api/state/{key}?scope=pool&consistency=linearizable", {"value": value})[0]


def consensus(node):
    """The status of the check, and why."""
    check = node.ask("GET", "/health")[1]["checks"]["consensus_manager"]
    return check["status"], " ".join(check["details"].get("reasons", ()))


def test_the_pool_decides_as_long_as_etcd_answers_and_one_node_lives(nodes, servers, tools):
    hub, one, two = nodes.values()
    assert write(one, "first") == 200
    assert value(two) == "first"

    servers.signal(signal.SIGSTOP)
    tools.until(lambda: consensus(hub)[0] == "degraded", 20, "the health check says that nothing can be decided")
    assert f"local:hub: etcd at {servers.endpoints[0]}: it does not respond" in consensus(hub)[1]
    assert "it does not respond" in json.dumps(hub.get("/api/doctor"))
    servers.signal(signal.SIGCONT)
    tools.until(lambda: consensus(hub) == ("healthy", ""), 20, lambda: f"all is well again: {consensus(hub)}")
    assert write(two, "second") == 200

    one.kill()
    two.kill()
    tools.until(lambda: hub.members("local:hub")["one"]["status"] == "failed", 30, "the hub misses the others")
    assert consensus(hub) == ("healthy", "")
    assert write(hub, "third") == 200

    hub.kill()
    hub.start()
    tools.until(hub.answers, 30, "the hub is back")
    assert value(hub) == "third"  # it has no `data_dir`: etcd has the decisions


@needs_etcdctl
def test_the_pool_follows_an_etcd_that_is_restored_from_a_snapshot(nodes, servers, tools):
    hub, one, two = nodes.values()
    assert write(one, "old") == 200
    servers.save()
    assert [write(one, "lost"), write(two, "lost", "later")] == [200, 200]
    servers.restore()

    seen = set()
    tools.until(lambda: seen.add(value(two)) or "old" in seen, 30, lambda: f"the snapshot's value, got {seen}")
    assert "lost" not in seen
    tools.until(lambda: write(hub, "new", "other") == 200, 30, "a write succeeds")
    tools.until(lambda: value(one, "other") == "new", 30, "another member reads it")
    assert one.ask("GET", "/api/state/later?scope=pool&consistency=linearizable")[0] == 404
    assert "etcd has lost writes of pool local:hub" in two.log()
