"""The test bed: hosts in network namespaces, alone or in regions with long and thin links between them.

    with regions_of({"us": ["us-hub", "us-app"], "eu": ["eu-hub"]}, Way(delay_ms=75, mbit=10)) as hosts:
        tools.node(folder, config, namespace=hosts.of["eu-hub"], api=ApiInside(hosts.of["eu-hub"]))
        hosts.set_link("us", "eu", Way(delay_ms=75, mbit=10, loss=0.01))
        hosts.admit_only_replies("eu-hub")
        sent = hosts.traffic("us", "eu").bytes

`namespaces.inside` opens a socket at a host.
"""

import http.client
import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import permutations
from pathlib import Path

import pytest
from namespaces import inside
from slow_switch import CUT, SlowSwitch, Traffic, Way, hardware_address

ONLY_REPLIES = """table inet only_replies {
    chain incoming {
        type filter hook input priority 0; policy drop
        iif lo accept
        ct state established,related accept
    }
}"""


def ip(*words, lines=None):
    """Run `ip`; gives what it complained of."""
    done = subprocess.run(("ip", *words), input=lines, capture_output=True, text=True, check=False)
    return done.stderr.strip() if done.returncode else ""


class ApiInside:
    """The HTTP API of a node that listens on the loopback of a network namespace, at the guide's ports."""

    def __init__(self, namespace, tls=None, token=""):
        self._namespace = namespace
        self._connection = partial(http.client.HTTPSConnection, context=tls) if tls else http.client.HTTPConnection
        self._headers = {"authorization": f"Bearer {token}"} if token else {}

    def call(self, method, path, body=None):
        """Status and decoded answer. Raises `OSError` when nobody answers."""
        port = 9090 if path == "/metrics" else 8080
        connection = self._connection("127.0.0.1", port, timeout=15)
        try:
            with inside(self._namespace):  # a socket stays in the namespace it was made in
                connection.connect()
            sent = None if body is None else json.dumps(body)
            connection.request(
                method, path, sent, self._headers | ({"content-type": "application/json"} if sent else {})
            )
            answer = connection.getresponse()
            text = answer.read().decode()
            is_json = answer.headers.get_content_type() == "application/json"
            return answer.status, json.loads(text) if is_json else text
        except http.client.HTTPException as error:
            raise ConnectionError(str(error)) from error
        finally:
            connection.close()

    def close(self):
        """Nothing is held open."""


class Hosts:
    """Namespaces `<prefix>-<n>` at 10.87.0.<n>, joined by a switch; each knows all by name.

    The switch is a bridge in a namespace of its own, or a `SlowSwitch`, whose links join regions. A host that
    `region_of` does not list is a region of its own, with the host's name.
    """

    def __init__(self, names, region_of=None):
        self.region_of = {name: name for name in names} | (region_of or {})
        self.regions = list(dict.fromkeys(self.region_of.values()))
        self.prefix = f"mpreg{os.getpid()}"
        self.bridge = f"{self.prefix}-switch"
        self.of = {name: f"{self.prefix}-{number}" for number, name in enumerate(names, 1)}
        self.files = Path("/etc/netns")
        self.slow = None

    def build(self, slow):
        """Gives why it cannot be done, or nothing."""
        complaint = _done(f"netns add {host}" for host in self.of.values())
        if not complaint:
            complaint = self._plug_slow() if slow else self._plug_bridge()
        for number, host in enumerate(self.of.values(), 1):
            complaint = complaint or _done(
                (
                    f"-n {host} address add 10.87.0.{number}/24 dev eth0",
                    f"-n {host} link set lo up",
                    f"-n {host} link set eth0 up",
                    f"-n {host} route add default via 10.87.0.254",
                    f"netns exec {host} true",
                )
            )
            if slow:
                complaint = complaint or self._route_far(host)
        if complaint:
            return complaint
        table = "127.0.0.1 localhost\n" + "".join(f"10.87.0.{n} {name}\n" for n, name in enumerate(self.of, 1))
        for host in self.of.values():
            folder = self.files / host  # `ip netns exec` lays it over /etc
            folder.mkdir(parents=True)
            (folder / "hosts").write_text(table)
        return ""

    def _plug_bridge(self):
        steps = [
            f"netns add {self.bridge}",
            f"-n {self.bridge} link add bridge type bridge forward_delay 0",
            f"-n {self.bridge} link set bridge up",
        ]
        for number, host in enumerate(self.of.values(), 1):
            steps += [
                f"-n {host} link add eth0 type veth peer name port{number} netns {self.bridge}",
                f"-n {self.bridge} link set port{number} master bridge up",
            ]
        return _done(steps)

    def _plug_slow(self):
        try:
            self.slow = SlowSwitch({host: self.region_of[name] for name, host in self.of.items()})
        except OSError as error:
            return str(error)
        return ""

    def _route_far(self, host: str) -> str:
        """Make a host behave as across a WAN: it needs no ARP, and TCP uses cubic, whatever this machine's default is.

        A program can choose another congestion control once its socket is connected. No connection inherits the
        measurements of an earlier one, whose link may have been different.
        """
        addresses = {name: hardware_address(port).hex(":") for port, name in enumerate(self.of)}
        own = next(address for name, address in addresses.items() if self.of[name] == host)
        steps = [
            f"link set eth0 address {own} txqueuelen 10000",
            "route replace 10.87.0.0/24 dev eth0 congctl cubic",
            *(f"neigh replace {self.address(name)} lladdr {address} dev eth0" for name, address in addresses.items()),
        ]
        with inside(host), suppress(OSError):  # read-only in many containers
            Path("/proc/sys/net/ipv4/tcp_no_metrics_save").write_text("1")
        return ip("-n", host, "-batch", "-", lines="\n".join(steps))

    def set_way(self, source: str, target: str, way: Way) -> None:
        """Change the direction from one region to another; only with a slow switch."""
        assert {source, target} <= set(self.regions), f"expected two of {self.regions}, got {source} and {target}"
        self.slow.link(source, target, way)

    def set_link(self, one: str, other: str, way: Way) -> None:
        """Change both directions. The round trip is twice the delay."""
        self.set_way(one, other, way)
        self.set_way(other, one, way)

    def set_all_ways(self, way):
        """From every region to every other."""
        for source, target in permutations(self.regions, 2):
            self.set_way(source, target, way)

    def set_ways_to(self, target, way):
        """From every other region to this one."""
        for source in self.regions:
            if source != target:
                self.set_way(source, target, way)

    def cut(self, region):
        """Nothing passes between this region and the others."""
        for other in self.regions:
            if other != region:
                self.set_link(region, other, CUT)

    def traffic(self, source: str, target: str) -> Traffic:
        """Return what has been sent from one region to another so far."""
        assert {source, target} <= set(self.regions), f"expected two of {self.regions}, got {source} and {target}"
        return self.slow.link(source, target)

    def address(self, name):
        """Where a host is."""
        return f"10.87.0.{list(self.of).index(name) + 1}"

    def nft(self, name, rules):
        """Load rules of nftables at a host."""
        command = ("ip", "netns", "exec", self.of[name], "nft", "-f", "-")
        loaded = subprocess.run(command, input=f"{rules}\n", check=False, capture_output=True, text=True)
        assert loaded.returncode == 0, loaded.stderr

    def admit_only_replies(self, name: str) -> None:
        """Drop all that a host has not asked for, as NAT does. `nft(name, "flush ruleset")` ends it."""
        self.nft(name, ONLY_REPLIES)

    def destroy(self):
        if self.slow is not None:
            self.slow.close()
        for host in (*self.of.values(), self.bridge):
            ip("netns", "delete", host)
            shutil.rmtree(self.files / host, ignore_errors=True)


def _done(steps):
    """Run `ip` for each step; gives the first complaint."""
    for step in steps:
        if complaint := ip(*step.split()):
            return f"`ip {step}`: {complaint}"
    return ""


@contextmanager
def network_of(names, *, slow=False, firewalls=False, region_of=None):
    """A switch with a host for each name; skips the test where none can be made."""
    if shutil.which("ip") is None:
        pytest.skip("the command `ip` is not installed")
    if firewalls and shutil.which("nft") is None:
        pytest.skip("the command `nft` is not installed (Debian: apt-get install nftables)")
    if os.geteuid() != 0:
        pytest.skip("only root may make network namespaces")
    hosts = Hosts(names, region_of)
    try:
        if complaint := hosts.build(slow):
            pytest.skip(f"no network namespaces can be made here: {complaint}")
        yield hosts
    finally:
        hosts.destroy()


@contextmanager
def regions_of(regions: Mapping[str, Sequence[str]], way: Way, *, firewalls: bool = False) -> Iterator[Hosts]:
    """Yield the hosts of each region, with `way` between any two regions. Skips the test as `network_of` does."""
    region_of = {name: region for region, names in regions.items() for name in names}
    with network_of(list(region_of), slow=True, firewalls=firewalls, region_of=region_of) as hosts:
        hosts.set_all_ways(way)
        yield hosts
