"""Three nodes of one pool through kills, stops, cuts, loss, delay, disorder and jumps of a clock, while clients work.

What the clients saw is judged: linearizable operations by the checker, eventual writes by being there in the end,
watched changes by coming in one order everywhere.
"""

import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from chaos import Client, Record, clients_of
from diagnosis import RULE_S, names
from etcd_servers import Etcd, needs_etcd
from network_hosts import ApiInside, ip, network_of
from slow_switch import CUT, Way
from watching import disagreement, watchers_of

from mpreg_testkit.sim.linearizability import not_linearizable, register

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(180)]

HUB, ONE, TWO = NAMES = ("local-hub-1", "cluster-1", "cluster-2")
FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
ACROSS_AN_OCEAN = Way(40)
OUT_OF_ORDER = Way(jitter_ms=50)
LOSSY = Way(loss=0.1)
STEP = 24
"""Answers that must come in each trouble before the next."""


@pytest.fixture(scope="module")
def hosts():
    with network_of((*NAMES, "etcd"), slow=True) as hosts:
        yield hosts


@pytest.fixture
def etcd(hosts, tmp_path):
    """A real etcd on a host of its own."""
    inside = ("ip", "netns", "exec", hosts.of["etcd"])
    with Etcd(tmp_path, host=hosts.address("etcd"), inside=inside) as servers:
        yield servers


@pytest.fixture(params=["raft", "quorum", pytest.param("etcd", marks=needs_etcd)])
def pool(request, tools, hosts, tmp_path):
    """The nodes by name, running and complete."""
    nodes, consensus = {}, {"strategy": request.param}
    if request.param == "etcd":
        consensus |= {"endpoints": list(request.getfixturevalue("etcd").endpoints), "timeout": 1}
    for name in NAMES:
        parent = None if name == HUB else HUB
        tier, data = "cluster" if parent else "local", {"data_dir": str(tmp_path / "data")}
        config = tools.guide_config(name, tier, "us-east", parent, node=data, security=tools.keys)
        config["consensus"] = consensus
        nodes[name] = tools.node(
            tmp_path, config, namespace=hosts.of[name], api=ApiInside(hosts.of[name]), env=clock_env(tmp_path, name)
        )
    for node in nodes.values():
        node.start()
    tools.until(lambda: is_whole(nodes), 30, "the pool is complete")
    yield nodes
    hosts.set_all_ways(Way())


def clock_env(folder, name):
    """An environment in which the wall clock of node ONE is what a file says."""
    if FAKETIME is None or name != ONE:
        return {}
    file = folder / "clock"
    file.write_text("+0")
    return {
        "LD_PRELOAD": str(FAKETIME),
        "FAKETIME_TIMESTAMP_FILE": str(file),
        "FAKETIME_NO_CACHE": "1",
        "DONT_FAKE_MONOTONIC": "1",
    }


def is_whole(nodes):
    for node in nodes.values():
        if not node.answers():
            return False
        pools = node.get("/api/consensus/status")["pools"]  # none before it has joined
        if not pools or len(pools[0]["voters"]) < len(nodes) or not pools[0]["stats"].get("ready", True):
            return False
    return True


def engines(nodes):
    """What the engines say of themselves, for a failure's text."""
    told = {}
    for name, node in nodes.items():
        try:
            (pool,) = node.get("/api/consensus/status")["pools"]
            told[name] = pool["stats"] | {"voters": pool["voters"], "wanted": pool["wanted"]}
        except OSError as error:
            told[name] = str(error)
    return told


class Troubles:
    """Each is a context: it lasts as long as the body."""

    def __init__(self, tools, nodes, hosts, folder):
        self._tools = tools
        self._nodes = nodes
        self._hosts = hosts
        self._folder = folder

    @contextmanager
    def killed(self, *names):
        for name in names:
            self._nodes[name].kill()
        yield
        for name in names:
            self._nodes[name].start()
        for name in names:
            self._tools.until(self._nodes[name].answers, 40, f"{name} is back")

    def all_killed_at_once(self):
        with self.killed(*NAMES):
            pass

    @contextmanager
    def stopped(self, name):
        self._nodes[name].signal(signal.SIGSTOP)
        yield
        self._nodes[name].signal(signal.SIGCONT)

    @contextmanager
    def cut(self, name):
        self._hosts.cut(name)
        yield
        self._hosts.set_all_ways(Way())

    @contextmanager
    def deaf(self, name):
        self._hosts.set_ways_to(name, CUT)
        yield
        self._hosts.set_all_ways(Way())

    @contextmanager
    def far(self, way):
        self._hosts.set_all_ways(way)
        yield
        self._hosts.set_all_ways(Way())

    @contextmanager
    def filtered(self, name, *selectors):
        """The other hosts drop what they send to this one, if it matches one of the selectors of `ip rule`."""
        others = [host for each, host in self._hosts.of.items() if each != name]
        rules = [(host, f"to {self._hosts.address(name)} {it} table 7".split()) for host in others for it in selectors]
        for host in others:  # to a hardware address that nobody has: the sender sees no error
            ip("-n", host, *["neigh", "replace", "10.87.0.250", "lladdr", "02:00:00:00:00:99", "dev", "eth0"])
            ip("-n", host, *["route", "replace", "10.87.0.0/24", "via", "10.87.0.250", "table", "7"])
        for host, rule in rules:
            if complaint := ip("-n", host, "rule", "add", *rule):
                pytest.skip(f"`ip rule` cannot select ports here: {complaint}")
        try:
            yield
        finally:
            for host, rule in rules:
                ip("-n", host, "rule", "del", *rule)

    @contextmanager
    def jumped(self):
        file = self._folder / "clock"
        if file.exists():
            file.write_text("+1h")
        yield
        if file.exists():
            file.write_text("+0")


def test_what_clients_saw_through_all_troubles_is_linearizable_and_no_acknowledged_write_is_lost(
    pool, tools, hosts, tmp_path
):
    record, troubles = Record(), Troubles(tools, pool, hosts, tmp_path)

    def progress():
        enough = record.answered + STEP
        tools.until(lambda: record.answered >= enough, 40, lambda: f"clients are answered: {engines(pool)}")

    with watchers_of(pool, hosts) as watchers, clients_of(pool.values(), record):
        progress()
        for trouble in (
            troubles.killed(ONE),
            troubles.killed(HUB),
            troubles.stopped(HUB),
            troubles.stopped(TWO),
            troubles.cut(HUB),
            troubles.cut(TWO),
            troubles.deaf(ONE),
            troubles.far(LOSSY),
            troubles.far(ACROSS_AN_OCEAN),
            troubles.far(OUT_OF_ORDER),
            troubles.jumped(),
        ):
            with trouble:
                progress()
            progress()
        troubles.all_killed_at_once()
        progress()
    assert not_linearizable(record.history, register, None) == ""
    unknown = sum(operation.ended_s is None for operation in record.history)
    changes = [len(stretch) for watcher in watchers for stretch in watcher.seen]
    sys.stdout.write(f"{len(record.history)} operations, {unknown} of unknown end, {len(record.eventual)} eventual; ")
    sys.stdout.write(f"{sum(changes)} changes watched in {len(changes)} stretches\n")
    assert min(sum(map(len, watcher.seen)) for watcher in watchers) > STEP
    assert disagreement(watchers) == ""

    def missing():
        return [
            (name, key)
            for name, node in pool.items()
            for key, value in record.eventual.items()
            if node.ask("GET", f"/api/state/{key}?scope=pool")[1].get("value") != value
        ][:5]

    assert len(record.eventual) > STEP
    tools.until(lambda: not missing(), 30, lambda: f"acknowledged and not there: {missing()}")


def findings(node):
    """All but that the hub has no hub above it."""
    found = [(each["kind"], each["where"], each["what"]) for each in node.get("/api/doctor")["findings"]]
    return [each for each in found if each[:2] != ("hub", HUB)]


@pytest.mark.parametrize("pool", ["quorum"], indirect=True)
def test_if_an_operation_fails_for_ten_seconds_doctor_names_the_cause(pool, tools, hosts, tmp_path):
    """The detector of these nodes waits 30 s. Only an answer of doctor that was asked for after the 10 s counts."""
    troubles = Troubles(tools, pool, hosts, tmp_path)

    def echoes():
        body = {"service": "mpreg.echo", "payload": 1, "target": ONE, "timeout": 1}
        return pool[TWO].ask("POST", "/api/requests", body)[0] == 200

    def decides():
        body = {"key": "k", "value": 1, "scope": "pool", "timeout": 1}
        return pool[ONE].ask("POST", "/api/consensus/proposals", body)[1].get("status") == "committed"

    for kind, trouble, works, at in (
        ("pause", troubles.stopped(ONE), echoes, TWO),
        ("closed-routing", troubles.filtered(ONE, "ipproto tcp dport 8084"), echoes, TWO),
        ("closed-consensus", troubles.filtered(ONE, "ipproto tcp dport 8083", "ipproto udp dport 8083"), decides, ONE),
        ("block", troubles.deaf(ONE), echoes, TWO),
        ("crash", troubles.killed(ONE), echoes, TWO),
    ):
        tools.until(lambda: echoes() and decides(), 60, f"all works before {kind}")
        tools.until(lambda: not any(map(findings, pool.values())), 60, lambda: f"no finding: {findings(pool[TWO])}")
        with trouble:
            tools.until(lambda works=works: not works(), 30, f"{kind} makes the operation fail")
            failing_since, found = time.monotonic(), []
            while not names(kind, [ONE], found):
                if works():
                    failing_since = time.monotonic()
                failed_s, found = time.monotonic() - failing_since, findings(pool[at])
                assert failed_s < RULE_S or names(kind, [ONE], found), (kind, found)


@pytest.mark.parametrize("pool", ["quorum"], indirect=True)
def test_nodes_use_tcp_and_name_udp_while_datagrams_to_one_of_them_are_dropped(pool, tools, hosts, tmp_path):
    def network_test():
        words = ("network-test", "--target", f"{ONE}:8082", "--config", str(pool[TWO].file))
        command = ("ip", "netns", "exec", hosts.of[TWO], sys.executable, "-m", "mpreg_cli", *words)
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, "UDP gets no response on port 8081, 8082, 8083" in done.stdout

    def health():
        return {node.ask("GET", "/health")[1]["checks"]["reachability"]["status"] for node in pool.values()}

    with Troubles(tools, pool, hosts, tmp_path).filtered(ONE, "ipproto udp"):
        assert pool[TWO].ask("PUT", "/api/state/k?scope=pool", {"value": 1})[0] == 200
        tools.until(lambda: pool[ONE].ask("GET", "/api/state/k?scope=pool")[0] == 200, 30, "the value arrives")
        tools.until(lambda: health() == {"degraded"}, 30, "each node is degraded")
        assert names("udp-block-in", [ONE], findings(pool[TWO]))
        assert {member["status"] for member in pool[HUB].members(f"local:{HUB}").values()} == {"alive"}
        assert network_test() == (1, True)
    tools.until(lambda: health() == {"healthy"}, 30, "the nodes are back on UDP")
    assert network_test() == (0, False)


def test_the_checker_bites_when_stale_reads_are_allowed(pool, tools, hosts):
    """What an eventual read may say of a node that was cut off, a linearizable one may not."""
    record = Record()
    writer, reader = Client(pool[HUB], record), Client(pool[TWO], record)
    writer.ask("PUT", "k", ("write", "old"), {"value": "old"})
    tools.until(lambda: pool[TWO].ask("GET", "/api/state/k?scope=pool")[0] == 200, 10, "it is there, too")
    assert not_linearizable(record.history, register, None) == ""
    hosts.cut(TWO)
    writer.ask("PUT", "k", ("write", "new"), {"value": "new"})
    tools.until(lambda: (writer.read("k") or {}).get("value") == "new", 20, "the others go on")
    assert reader.read("k") is None  # it has no majority, and says so
    assert not_linearizable(record.history, register, None) == ""
    assert reader.read("k", "eventual")["value"] == "old"
    assert "no order" in not_linearizable(record.history, register, None)
