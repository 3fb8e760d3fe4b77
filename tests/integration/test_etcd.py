"""Nodes whose pool is decided by a real etcd: through its silence, and through the death of nodes."""

import json
import signal
import ssl

import pytest
import trustme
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


def test_a_hub_logs_in_once_an_etcd_that_checks_certificates_has_users(tools, tmp_path):
    """etcd's gateway has the server's certificate. Its common name must not count as the caller's."""
    authority, (ca, server, own) = trustme.CA(), (tmp_path / f"{name}.pem" for name in ("ca", "etcd", "hub"))
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1", common_name="etcd-1").private_key_and_cert_chain_pem.write_to_path(server)
    authority.issue_cert("hub").private_key_and_cert_chain_pem.write_to_path(own)
    (tmp_path / "password").write_text("secret")
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(own)
    flags = ["--cert-file", server, "--key-file", server, "--trusted-ca-file", ca, "--client-cert-auth"]
    with Etcd(tmp_path, options=flags, scheme="https") as etcd:
        etcd.wait(context)
        files = {"ca_file": ca, "cert_file": own, "key_file": own, "password_file": tmp_path / "password"}
        config = tools.guide_config(HUB, "local", "us-east", network={"listen_host": "127.0.0.1"})
        config["consensus"] = {"strategy": "etcd", "endpoints": list(etcd.endpoints), "username": "root"}
        config["consensus"] |= {key: str(path) for key, path in files.items()}
        hub = tools.node(tmp_path, config, ports=tools.free_ports()).start()
        tools.until(lambda: hub.answers() and write(hub, 1) == 200, 30, "the first write")
        etcd.call("/v3/auth/user/add", name="root", password="secret", context=context)
        etcd.call("/v3/auth/role/add", name="root", context=context)
        etcd.call("/v3/auth/user/grant", user="root", role="root", context=context)
        etcd.call("/v3/auth/enable", context=context)
        tools.until(lambda: write(hub, 2) == 200, 30, "a write after the login")
