"""Programs that we did not write, against a federation of two regions. Their configurations are those of the docs."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import httpx2
import pytest
from applications import Application
from free_ports import free_ports
from outside_programs import ENV, HOST, consul_agent, running

from mpreg_consul.documents import node_uuid

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more loopback addresses than one"),
]

PAGES = "".join((Path(__file__).parents[2] / "docs" / page).read_text() for page in ("dns.md", "consul.md"))
SOURCES = {
    "dig": "Debian: bind9-dnsutils",
    "nginx": "Debian: nginx-light",
    "traefik": "conda-forge",
    "consul": "conda-forge",
}
FAILOVER_S = 3.0
WITHIN_S = 40
CLIENT = httpx2.Client(trust_env=False, timeout=10)


def needs(program):
    reason = f"{program} is not installed ({SOURCES.get(program, f'Debian: {program}')})"
    return pytest.mark.skipif(shutil.which(program) is None, reason=reason)


@pytest.fixture(scope="module")
def hubs(module_tools, tmp_path_factory):
    directory, (dns, consul, gateway) = tmp_path_factory.mktemp("hubs"), free_ports(3)
    eu_ports, us_ports = module_tools.free_ports(), module_tools.free_ports()
    eu = {
        "node": {"id": "eu", "hub_tier": "global", "region": "eu-west"},
        "plugins": {"options": {"dns": {"port": dns}, "consul": {"port": consul}, "gateway": {"port": gateway}}},
    }
    us = {
        "node": {"id": "us", "hub_tier": "regional", "region": "us-east", "parent_hub": "eu"},
        "federation": {"peers": {"eu": module_tools.peer_of(eu_ports)}},
    }
    eu = module_tools.node(directory, eu, ports=eu_ports).start()
    us = module_tools.node(directory, us, ports=us_ports).start()
    module_tools.until(lambda: eu.answers("/readyz") and us.answers("/readyz") and us.parent(), 60, "both hubs serve")
    module_tools.until(lambda: "us-east" in fetch(f"127.0.0.1:{consul}/v1/catalog/datacenters"), 30, "both regions")
    return SimpleNamespace(eu=eu, us=us, dns=dns, consul=consul, gateway=gateway, until=module_tools.until)


@pytest.fixture
def web(hubs):
    """Three instances of `web` on one port. `eu-1` and `us-1` are registered."""
    (port,) = free_ports(1)
    with ExitStack() as stack:
        names = ("eu-1", "eu-2", "us-1")
        apps = {name: stack.enter_context(Application(name, f"127.64.1.{n}", port)) for n, name in enumerate(names, 1)}

        def add(name):
            url = apps[name].url
            body = {"id": name, "services": ["web"], "endpoints": [url], "check": url, "check_interval": 1}
            assert getattr(hubs, name[:2]).ask("POST", "/api/registry/clusters", body)[0] == 201

        def remove(name):
            getattr(hubs, name[:2]).ask("DELETE", f"/api/registry/clusters/{name}")

        def printed(heading):
            block = re.search(rf"^## {heading}\n.*?^```\w+\n(.*?)^```", PAGES, re.DOTALL | re.MULTILINE)[1]
            ports = {"8600": hubs.dns, "8500": hubs.consul, "9000": port}
            return re.sub(r":(8600|8500|9000)", lambda found: f":{ports[found[1]]}", block)

        for name in names:
            stack.callback(remove, name)
        add("eu-1")
        add("us-1")
        yield SimpleNamespace(apps=apps, add=add, remove=remove, printed=printed, port=port)


def fetch(url, **headers):
    try:
        return CLIENT.get(f"http://{url}", headers={"connection": "close", **headers}).text
    except httpx2.TransportError as error:
        return repr(error)


def output(*argv):
    done = subprocess.run([*map(str, argv)], capture_output=True, text=True, timeout=30, env=ENV, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def dig(hubs, *words):
    return output("dig", "-r", "+norecurse", "@127.0.0.1", "-p", hubs.dns, *words)


def follows(hubs, web, served, failover_s=FAILOVER_S):
    """Add, remove and fail instances. `served` returns those that get the traffic.

    One of three failovers must be in time, so that a stall of a loaded machine does not count.
    """

    def until_served(*names):
        hubs.until(lambda: served() == set(names), WITHIN_S, lambda: f"expected {names}, got {served()}")

    until_served("eu-1")
    web.add("eu-2")
    until_served("eu-1", "eu-2")
    web.remove("eu-1")
    until_served("eu-2")
    last, times_s = web.apps["eu-2"], []
    while len(times_s) < 3 and min(times_s, default=failover_s) >= failover_s:
        last.status, checks = 500, last.checks
        hubs.until(lambda checks=checks: last.checks > checks, WITHIN_S, "a check fails")
        began_s = time.monotonic()
        until_served("us-1")
        times_s.append(time.monotonic() - began_s)
        last.status = 200
        until_served("eu-2")
    print(f"failover took {times_s} s")
    assert min(times_s) < failover_s


def through(port):
    return lambda: {fetch(f"{HOST}:{port}/", host="web.example.com").strip('"') for _ in range(6)}


def test_the_gateway(hubs, web):
    url = f"127.0.0.1:{hubs.gateway}/"
    follows(hubs, web, lambda: {fetch(url, host="web.service.mpreg").strip('"') for _ in range(6)})


@needs("dig")
def test_dig(hubs, web):
    names = {app.url.split("/")[2].partition(":")[0]: name for name, app in web.apps.items()}
    follows(hubs, web, lambda: {names[line] for line in dig(hubs, "+short", "web.service.mpreg").split()})
    for transport in ("+notcp", "+tcp", "+noedns"):
        shown = " ".join(dig(hubs, transport, "_web._tcp.service.us-east.mpreg", "SRV").split())
        assert f"SRV 1 1 {web.port} 7f400103.addr.mpreg." in shown
        assert "7f400103.addr.mpreg. 0 IN A 127.64.1.3" in shown
        assert ("flags: qr aa;" in shown, "WARNING" in shown) == (True, False)
    assert re.search(r"status: NXDOMAIN.*SOA\s+ns\.mpreg\.", dig(hubs, "nothing.service.mpreg"), re.DOTALL)
    assert "status: REFUSED" in dig(hubs, "web.test")
    assert hubs.eu.metric("mpreg_dns_queries_total") >= 5


@needs("haproxy")
def test_haproxy(hubs, web, tmp_path):
    (port,) = free_ports(1)
    timeouts = "".join(f"    timeout {name} 5s\n" for name in ("connect", "client", "server"))
    own = f"defaults\n    mode http\n{timeouts}frontend in\n    bind {HOST}:{port}\n    default_backend web\n"
    (tmp_path / "haproxy.cfg").write_text(f"global\n    maxconn 100\n{own}{web.printed('HAProxy')}")
    with running(tmp_path, "haproxy", "-db", "-f", "haproxy.cfg"):
        follows(hubs, web, through(port))


@needs("nginx")
def test_nginx(hubs, web, tmp_path):
    (port,) = free_ports(1)
    paths = "".join(f"{name}_temp_path tmp;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"server {{ listen {HOST}:{port}; {web.printed('nginx')} }}"
    own = "daemon off; master_process off; pid nginx.pid; events {}"
    (tmp_path / "nginx.conf").write_text(f"{own} http {{ access_log off; {paths} {server} }}")
    with running(tmp_path, "nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"):
        follows(hubs, web, through(port))


@needs("traefik")
def test_traefik(hubs, web, tmp_path):
    (port,) = free_ports(1)
    own = "global: {checkNewVersion: false, sendAnonymousUsage: false}\n"
    own += f"entryPoints: {{web: {{address: '{HOST}:{port}'}}}}\n"
    (tmp_path / "traefik.yml").write_text(own + web.printed("Traefik"))
    with running(tmp_path, "traefik", "--configFile=traefik.yml"):
        follows(hubs, web, through(port), failover_s=WITHIN_S)  # Traefik applies one change in 2 s at most
    assert "ERR" not in (tmp_path / "traefik.log").read_text()


@pytest.fixture
def prometheus():
    """Debian builds Prometheus without `consul_sd_configs`."""
    for directory in os.get_exec_path():
        if (path := Path(directory, "prometheus")).is_file() and b"discovery/consul" in path.read_bytes():
            return path
    pytest.skip("prometheus with consul_sd_configs is not installed (conda-forge)")


def test_prometheus(prometheus, hubs, web, tmp_path):
    def targets():
        found = re.findall(r'"discoveredLabels":({.*?})', fetch(f"{HOST}:{port}/api/v1/targets?state=active"))
        labels = ("__address__", "__meta_consul_dc", "__meta_consul_service_id", "__meta_consul_health")
        return {tuple(json.loads(each)[label] for label in labels) for each in found}

    def until_listed(*names):
        regions = {"eu": "eu-west", "us": "us-east"}
        expected = {(web.apps[name].url.split("/")[2], regions[name[:2]], name, "passing") for name in names}
        hubs.until(lambda: targets() == expected, WITHIN_S, lambda: f"expected {expected}, got {targets()}")

    (port,) = free_ports(1)
    (tmp_path / "prometheus.yml").write_text(web.printed("Prometheus"))
    flags = ("--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={HOST}:{port}")
    with running(tmp_path, prometheus, *flags):
        until_listed("eu-1", "us-1")
        web.add("eu-2")
        web.remove("us-1")
        until_listed("eu-1", "eu-2")


def scenario(host, port, app, until, directory):
    """Yield the name and the answer of each step."""
    consul = pytest.importorskip("consul", reason="py-consul is not installed")
    client, address = consul.Consul(host, port), f"-http-addr={host}:{port}"
    agent, catalog, health = client.agent, client.catalog, client.health

    def settled(service, status):
        """Consul's agent copies its state to the catalog in the background."""
        until(lambda: [it["Status"] for it in health.checks(service)[1]] == status, WITHIN_S, f"{service}: {status}")

    def everything(step):
        services = catalog.services()[1]
        yield f"{step}: catalog", sorted((name, sorted(tags)) for name, tags in services.items() if name != "consul")
        yield f"{step}: agent", [sorted(agent.services().items()), sorted(agent.checks().items())]
        for name in ("api", "db", "nothing"):
            yield f"{step}: catalog of {name}", catalog.service(name)[1]
            yield f"{step}: health of {name}", [health.service(name)[1], health.service(name, passing=True)[1]]
        yield f"{step}: tags", [health.service("api", tag="v=2")[1], catalog.service("api", tag="none")[1]]
        yield f"{step}: dc, near", health.service("api", dc="eu-west", near="_agent")[1]
        for state in ("any", "passing", "warning", "critical"):
            yield f"{step}: {state}", health.state(state)[1]
        yield f"{step}: node", health.node("eu")[1]

    until(lambda: '"eu"' in fetch(f"{host}:{port}/v1/health/state/passing"), WITHIN_S, "the agent is up")
    until(lambda: catalog.nodes()[1][0]["Meta"] is not None, WITHIN_S, "the agent has copied its node to the catalog")
    yield "self", {key: value for key, value in agent.self()["Config"].items() if key not in ("Version", "Revision")}
    yield "nodes", [catalog.nodes()[1], catalog.datacenters()[0], client.status.leader().partition(":")[0]]
    more = {"tags": ["primary", "v=2"], "meta": {"team": "pay"}, "weights": {"Passing": 3, "Warning": 2}}
    agent.service.register("api", "api:1", "127.64.1.9", 81, check=consul.Check.ttl("1h"), **more)
    output("consul", "services", "register", address, "-name=db", "-port=5432", "-tag=main", "-meta=a=b")
    settled("api", ["critical"])
    until(lambda: catalog.service("db")[1], WITHIN_S, "db is in the catalog")
    yield from everything("registered")
    with ThreadPoolExecutor() as pool:
        index, _ = health.service("api", passing=True)
        blocked = pool.submit(consul.Consul(host, port).health.service, "api", index=index, wait="30s", passing=True)
        agent.check.ttl_pass("service:api:1", "fine")
        yield "blocking query", [int(blocked.result()[0]) > int(index), blocked.result()[1]]
    yield from everything("passing")
    agent.check.ttl_warn("service:api:1", "slow")
    settled("api", ["warning"])
    yield from everything("warning")
    agent.check.register("beat", consul.Check.ttl("1s"), check_id="db-beat", notes="of db", service_id="db")
    agent.check.ttl_pass("db-beat", "alive")
    expired = re.compile("expired.*alive")  # on a slow machine, it also expires before it has passed
    until(lambda: any(expired.search(it["Output"]) for it in health.checks("db")[1]), WITHIN_S, "the TTL expires")
    yield from everything("expired")
    listed = output("consul", "catalog", "services", address, "-tags").splitlines()
    yield "command: services", [line.split() for line in listed if not line.startswith("consul")]
    members = [line.split() for line in output("consul", "members", address).splitlines()]
    yield "command: members", [(it[0], *it[2:4]) for it in members]
    for subject in ((), ("-service=db",)):
        output("consul", "maint", address, "-enable", "-reason=kernel", *subject)
        yield f"command: maint {subject}", output("consul", "maint", address)
        output("consul", "maint", address, "-disable", *subject)
    until(lambda: len(health.node("eu")[1]) == 3, WITHIN_S, "the maintenance has ended")
    yield "command: nodes", output("consul", "catalog", "nodes", address).split()
    yield "command: datacenters", output("consul", "catalog", "datacenters", address).split()[0]
    yield "command: watch", json.loads(output("consul", "watch", address, "-type=service", "-service=api"))
    (directory / "site.json").write_text(
        json.dumps({"service": {"name": "site", "check": {"http": app.url, "interval": "1s"}}})
    )
    output("consul", "services", "register", address, directory / "site.json")
    settled("site", ["passing"])
    yield "HTTP check", [{**check, "Output": ""} for check in health.checks("site")[1]]
    agent.service.deregister("api:1")
    for name in ("db", "site", "unknown"):
        output("consul", "services", "deregister", address, f"-id={name}")
    until(lambda: catalog.services()[1].keys() <= {"consul"}, WITHIN_S, "all are gone")
    yield from everything("deregistered")


def common(value, other):
    """Return `value` without the indexes, and without the fields that `other` lacks."""
    if isinstance(value, dict) and isinstance(other, dict):
        return {key: common(it, other[key]) for key, it in value.items() if key in other and not key.endswith("Index")}
    if isinstance(value, list) and isinstance(other, list) and len(value) == len(other):
        return [common(*pair) for pair in zip(value, other, strict=True)]
    return value


@needs("consul")
def test_the_answers_agree_with_those_of_consul(hubs, tmp_path):
    flags = ("-node", "eu", "-node-id", node_uuid("eu"), "-datacenter", "eu-west")
    with Application("site", "127.64.1.8") as app, consul_agent(tmp_path, *flags) as port:
        theirs = json.dumps(dict(scenario(HOST, port, app, hubs.until, tmp_path))).replace(HOST, "127.0.0.1")
        ours = json.dumps(dict(scenario("127.0.0.1", hubs.consul, app, hubs.until, tmp_path)))
    theirs, ours = json.loads(theirs), json.loads(ours)
    assert list(ours) == list(theirs)
    for step in theirs:
        assert common(ours[step], theirs[step]) == common(theirs[step], ours[step]), step
    (found,), _ = common(ours, theirs)["passing: health of api"]
    assert found["Service"].keys() >= {"ID", "Service", "Tags", "Meta", "Address", "Port", "Weights"}
    assert [check["Output"] for check in found["Checks"]] == ["Agent alive and reachable", "fine"]
