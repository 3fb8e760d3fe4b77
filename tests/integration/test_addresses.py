"""Names and addresses between hosts of their own: one name for several hubs, late DNS, no default route, IPv6."""

import http.client
import json
import subprocess
import sys

import pytest
from namespaces import inside
from network_hosts import ApiInside, ip, network_of

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow]

NAMES = ("g", "a", "b")


class Lab:
    """Three hosts, and their nodes with the default `network`."""

    def __init__(self, tools, hosts, folder):
        self.tools, self.hosts, self.folder = tools, hosts, folder

    def ip(self, host, words):
        assert ip("-n", self.hosts.of[host], *words.split()) == ""

    def resolve(self, *lines):
        for host in self.hosts.of.values():
            (self.hosts.files / host / "hosts").write_text("\n".join(("127.0.0.1 localhost", *lines, "")))

    def start(self, name, tier, parent=None, **sections):
        node = {"id": name, "hub_tier": tier, "region": name} | ({"parent_hub": parent} if parent else {})
        config = {"node": node, "security": self.tools.keys} | sections
        namespace = self.hosts.of[name]
        return self.tools.node(self.folder, config, namespace=namespace, api=ApiInside(namespace)).start()

    def until(self, condition, what):
        self.tools.until(condition, 30, what)

    def mpreg(self, host, *words):
        command = ("ip", "netns", "exec", self.hosts.of[host], sys.executable, "-m", "mpreg_cli", *words)
        return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture
def lab(tools, tmp_path):
    with network_of(NAMES) as hosts:
        for host in hosts.of.values():  # an unknown name fails at once
            (hosts.files / host / "resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
        yield Lab(tools, hosts, tmp_path)
        tools.close()


def alive(node):
    """The addresses of the live members of the global pool."""
    members = node.members("global") if node.answers() else {}
    return {name: each["address"] for name, each in members.items() if each["status"] == "alive"}


def echoes(node, target):
    return node.ask("POST", "/api/requests", {"service": "mpreg.echo", "payload": 1, "target": target})[0] == 200


def doctor(node):
    return json.dumps(node.get("/api/doctor")) if node.answers() else ""


def test_hubs_of_one_seed_name_say_that_they_are_alone_and_grant_no_lock_until_they_have_met(lab):
    lab.resolve()
    federation = {"seeds": ["hubs.test"], "bootstrap_expect": 3}
    hubs = [lab.start(name, "global", federation=federation) for name in NAMES]
    lab.until(lambda: all("is alone in the global pool" in doctor(hub) for hub in hubs), "each says that it is alone")
    assert hubs[0].get("/health")["status"] == "degraded"
    assert "1 of the 3 global hubs of federation.bootstrap_expect" in doctor(hubs[0])
    assert hubs[0].get("/api/consensus/status")["pools"][0]["voters"] == []

    lab.resolve(*(f"{lab.hosts.address(name)} hubs.test" for name in NAMES))
    lab.until(lambda: all(len(alive(hub)) == 3 for hub in hubs), "they form one pool")
    lab.until(lambda: all(hub.get("/health")["status"] == "healthy" for hub in hubs), "all are healthy")
    statuses = [hub.ask("PUT", "/api/state/leader", {"value": hub.id, "if_absent": True})[0] for hub in hubs]
    assert statuses == [200, 409, 409]


def test_nodes_that_start_before_dns_or_the_network_advertise_an_address_that_others_can_use(lab):
    lab.resolve()
    for host in NAMES:
        lab.ip(host, "route del default")
    lab.ip("a", "address add 10.1.0.2/24 dev eth0")  # no other host is in this network
    lab.ip("b", "address flush dev eth0")
    federation = {"peers": {"g": "hub.test"}}
    g, a, b = lab.start("g", "global"), *(lab.start(name, "regional", "g", federation=federation) for name in "ab")
    lab.until(lambda: "network.advertise_host" in doctor(a) and b.answers(), "a says that its address is ambiguous")

    lab.resolve("10.87.0.1 hub.test")
    lab.ip("b", "address add 10.87.0.3/24 dev eth0")
    addresses = {name: f"{lab.hosts.address(name)}:8082" for name in NAMES}
    lab.until(lambda: alive(g) == alive(b) == addresses, lambda: f"all joined: {alive(g)}")
    lab.until(lambda: echoes(b, "a") and echoes(g, "b"), "requests reach both")
    assert "network.advertise_host" not in doctor(a)


@pytest.mark.parametrize("dual_stack", ["", "g"], ids=["all IPv6", "the hub has both"])
def test_hosts_with_ipv6_only_work_with_the_defaults(lab, dual_stack):
    for number, host in enumerate(NAMES, 1):
        if host != dual_stack:
            lab.ip(host, "address flush dev eth0 scope global")
        lab.ip(host, f"address add fd87::{number}/64 dev eth0 nodad")
    lab.resolve("fd87::1 g", "10.87.0.1 g")  # the others have no route to the second one
    lab.ip("b", "address del 127.0.0.1/8 dev lo")
    anybody = lab.tools.keys | {"authentication": {"method": "none"}}
    g, a = lab.start("g", "global", security=anybody), lab.start("a", "regional", "g")
    lab.start("b", "regional", federation={"seeds": ["[fd87::1]:8082"]})
    addresses = {name: f"[fd87::{number}]:8082" for number, name in enumerate(NAMES, 1)}
    lab.until(lambda: alive(g) == alive(a) == addresses, lambda: f"all joined: {alive(g)}")
    lab.until(lambda: echoes(a, "b"), "a request passes")

    for port in (8080, 9090):
        connection = http.client.HTTPConnection("fd87::1", port, timeout=10)
        with inside(lab.hosts.of["a"]):
            connection.connect()
        connection.request("GET", "/livez" if port == 8080 else "/metrics")
        assert connection.getresponse().status == 200
        connection.close()
    lab.until(lambda: lab.mpreg("b", "members").returncode == 0, "the command finds its node on ::1")
    tested = lab.mpreg("a", "network-test", "--target", "[fd87::1]:8082", "--config", str(a.file))
    assert tested.returncode == 0, tested.stdout + tested.stderr


def pair(lab, **sections):
    lab.resolve("10.87.0.1 g")
    g, a = lab.start("g", "global", **sections), lab.start("a", "regional", "g", **sections)
    lab.until(lambda: len(alive(a)) == 2 and echoes(a, "g") and echoes(g, "a"), "requests pass")
    return g, a


def test_a_node_whose_machine_gets_another_address_does_not_wait_for_its_old_connections(lab):
    g, a = pair(lab, network={"connection_timeout": 600})
    lab.ip("a", "address flush dev eth0")
    lab.ip("a", "address add 10.87.0.22/24 dev eth0")
    lab.until(lambda: alive(g).get("a") == "10.87.0.22:8082", "the hub learns the address")
    lab.until(lambda: echoes(a, "g") and echoes(g, "a"), "requests pass again")


@pytest.mark.parametrize("sections", [{}, {"security": {"strangers_are_nodes": True}}], ids=["TLS", "plain"])
def test_network_test_names_the_mtu_if_large_packets_are_lost(lab, sections):
    _, a = pair(lab, **sections)
    words = ("network-test", "--target", "g:8081", "--config", str(a.file))
    assert lab.mpreg("a", *words).returncode == 0
    for host in "ga":  # a virtual line passes packets of any size if they are still to be segmented
        lab.ip(host, "link set eth0 gso_max_segs 1")
    assert ip("-n", lab.hosts.bridge, "link", "set", "port1", "mtu", "1280") == ""
    tested = lab.mpreg("a", *words)
    assert (tested.returncode, "compare the MTU" in tested.stdout) == (1, True), tested.stdout
