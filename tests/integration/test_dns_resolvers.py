"""DNS behind unbound and dnsmasq, with the configurations of the manual. They have no other server to ask."""

import re
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rcode
import pytest
from free_ports import free_ports
from outside_programs import HOST, running

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more loopback addresses than one"),
]

MANUAL = Path(__file__).parents[2] / "docs" / "dns.md"
MANY = [f"127.64.3.{n}" for n in range(1, 101)]
SERVICES = {
    "web": ["127.64.1.1", "[::1]"],
    "billing.total": ["127.64.1.2"],
    "db": ["db1.example.test", "db2.example.test"],
    "alias": ["hub.node.mpreg"],
    "chain": ["Alias.Service.mpreg"],
    "mixed": ["127.64.1.3", "web.service.mpreg", "gone.node.mpreg"],
    "loop": ["loop.service.mpreg"],
    "big": MANY,
    "to-big": ["big.service.mpreg"],
}
DB = ["1 1 80 db1.example.test.", "1 1 80 db2.example.test."]
ANSWERS = {
    "A nothing.service": "NXDOMAIN",
    "A total.service": "NOERROR",
    "A loop.service": "NOERROR",
    "AAAA alias.service": "NOERROR",
    "A WeB.SerVice": ["127.64.1.1"],
    "AAAA web.service": ["::1"],
    "A v=1.2.billing.total.service.eu.west.dc": ["127.64.1.2"],
    "SRV _billing.total._tcp.service.eu.west": ["1 1 80 7f400102.addr.mpreg."],
    "A 7f400102.addr": ["127.64.1.2"],
    "SRV _db._tcp.service": DB,
    "SRV _db._v": DB,
    "SRV _alias._tcp.service": ["1 1 80 hub.node.mpreg."],
    "SRV alias.service": ["1 1 80 hub.node.mpreg."],
    "A alias.service": ["127.0.0.1"],
    "A v.chain.service": ["127.0.0.1"],
    "A mixed.service": ["127.64.1.1", "127.64.1.3"],
    "A big.service": sorted(MANY),
    "A to-big.service": sorted(MANY),
    "SRV big.service": [f"1 1 80 7f4003{n:02x}.addr.mpreg." for n in range(1, 101)],
}


@pytest.fixture(scope="module")
def port(module_tools, tmp_path_factory):
    (port,) = free_ports(1)
    node = {"id": "hub", "hub_tier": "global", "region": "eu.west"}
    config = {"node": node, "hubs": {"max_clusters": 1000}, "plugins": {"options": {"dns": {"port": port}}}}
    hub = module_tools.node(tmp_path_factory.mktemp("hub"), config, ports=module_tools.free_ports()).start()
    module_tools.until(lambda: hub.answers("/readyz"), 40, "the hub serves")
    for name, hosts in SERVICES.items():
        for n, host in enumerate(hosts):
            body = {"id": f"{name}-{n}", "services": [name], "endpoints": [f"http://{host}/"], "tags": {"v": "1.2"}}
            assert hub.ask("POST", "/api/registry/clusters", body)[0] == 201
    module_tools.until(lambda: ask("127.0.0.1", port, "A to-big.service") == sorted(MANY), 20, "all are listed")
    return port


def ask(host, port, question, **how):
    """Return the records of the type as a stub resolver finds them, or the code if there are none."""
    kind, name = question.split()
    with suppress(OSError, dns.exception.Timeout):
        response, _ = dns.query.udp_with_fallback(dns.message.make_query(f"{name}.mpreg", kind, **how), host, 0.5, port)
        records = response.resolve_chaining().answer or ()
        return sorted(str(it).lower() for it in records) or dns.rcode.to_text(response.rcode())
    return None


def printed(program, port):
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed (Debian: unbound, dnsmasq-base)")
    block = re.search(rf"^## {program}\n.*?^```\w+\n(.*?)^```", MANUAL.read_text(), re.DOTALL | re.MULTILINE)[1]
    return block.replace("8600", str(port))


def assert_answers(tools, port, answers):
    def check(question, how):
        def got():
            return ask(HOST, port, question, **how)

        tools.until(lambda: got() == answers[question], 10, lambda: f"{question}, {how}: got {got()}")

    for how in ({}, {"payload": 1232, "want_dnssec": True}):
        for question in answers:
            check(question, how)


@pytest.mark.parametrize(
    ("zone", "setting"),
    [("forward", ""), ("stub", ""), ("stub", "qname-minimisation-strict: yes"), ("stub", "use-caps-for-id: yes"),
     ("stub", "tcp-upstream: yes"), ("stub", "edns-buffer-size: 512")],
)  # fmt: skip
def test_unbound(port, tools, tmp_path, zone, setting):
    """For a stub zone, it first asks for the A records of each suffix of a name, and of the name (RFC 9156)."""
    (own,) = free_ports(1)
    server = f"""server:
        interface: {HOST}@{own}
        outgoing-interface: 127.0.0.1
        do-ip6: no
        username: ""
        chroot: ""
        pidfile: ""
        directory: "{tmp_path}"
        use-syslog: no
        {setting}
    forward-zone:  # instead of the root servers; the node refuses these names
        name: "."
        forward-addr: 127.0.0.1@{port}
    """
    (tmp_path / "unbound.conf").write_text(server + printed("unbound", port).replace("forward-", f"{zone}-"))
    with running(tmp_path, "unbound", "-d", "-c", tmp_path / "unbound.conf"):
        assert_answers(tools, own, ANSWERS | ({"SRV db.service": DB} if zone == "forward" else {}))


def test_dnsmasq(port, tools, tmp_path):
    (own,) = free_ports(1)
    (tmp_path / "dnsmasq.conf").write_text(printed("dnsmasq", port))
    flags = ("--no-daemon", "--no-resolv", "--no-hosts", "--bind-interfaces", f"--listen-address={HOST}", f"-p{own}")
    with running(tmp_path, "dnsmasq", "--conf-file=dnsmasq.conf", *flags):
        assert_answers(tools, own, ANSWERS | {"SRV db.service": DB})
