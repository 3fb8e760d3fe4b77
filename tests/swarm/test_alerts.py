"""Each shipped alert, query of the manual and panel of Grafana, on the metrics of nodes that have the fault."""

import base64
import json
import re
import socket
import time
from contextlib import contextmanager, suppress
from itertools import count, permutations
from math import inf
from pathlib import Path
from random import Random
from typing import NamedTuple

import anyio
import pytest
import yaml
from certificates import Files, files, others
from real_nodes import node, plugins
from scrapes import FIRING, FOLDER, INTERVAL_S, RAISED, Scrapes, needs_promtool
from swarm.http_api import METRICS_PORT, served

from mpreg_admin_http.metrics.metrics import NodeMetrics
from mpreg_core import DeclinedError, MpregError
from mpreg_core.api.identity import node_uri

__all__ = ["files", "node", "others", "plugins"]

pytestmark = pytest.mark.timeout(300)

ROOT = Path(__file__).resolve().parents[2]

RULES = {
    it["alert"]: it for group in yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"] for it in group["rules"]
}


class Watched:
    """A federation with a program that serves `render`. It is scraped as `prometheus.yml` says."""

    def __init__(self, federation, folder):
        self.federation, self.hubs = federation, federation.hubs
        self.scrapes = Scrapes(folder, federation.hubs[0].process.wall_ns() / 1e9)
        self.discovers = [hub for hub in self.hubs if hub.tier == "global"]
        self._targets, self._names = {}, count()
        self.server = self.serve("render")

    def program(self, work, hub=None):
        return self.federation.client(f"program-{next(self._names)}", [hub or self.hubs[0]], lambda it: work(it.api))

    def serve(self, service, takes_s=0.002, fails=False, hub=None, **options):
        async def handle(request):
            await anyio.sleep(takes_s)
            if fails:
                raise ValueError("the handler fails")

        return self.program(lambda api: api.serve(service, handle, **options), hub)

    def repeat(self, work, every_s=2.0, at_once=1):
        """Start a program that begins `work` at a steady rate."""

        async def once(api):
            with suppress(MpregError):
                await work(api)

        async def run(api):
            async with anyio.create_task_group() as tasks:
                while True:
                    await anyio.sleep(every_s)
                    for _ in range(at_once):
                        tasks.start_soon(once, api)

        return self.program(run)

    def call(self, service, every_s=2.0, at_once=1, **options):
        return self.repeat(lambda api: api.request(service, None, **options), every_s, at_once)

    def discover(self):
        """The first round only finds the targets, so `MpregNoTargets` is raised in it."""
        self.run(INTERVAL_S / 60)

    def run(self, minutes, meanwhile=None):
        """Scrape for so long, and return the begin and the end. `meanwhile` lets a second pass."""
        world, begun_s = self.federation.world, self.scrapes.now_s + INTERVAL_S
        for _ in range(round(minutes * 60 / INTERVAL_S)):
            lists = {hub: hub.get("/api/prometheus/nodes") for hub in self.discovers if hub.is_alive}
            hosts = {f"{it.machine.name}:{METRICS_PORT}": it for it in (*self.hubs, *self.federation.leaves)}
            targets = {it["targets"][0]: it["labels"] for hub in self.discovers for it in self._targets.get(hub, ())}
            asked = {at: hosts[at].get("/metrics", METRICS_PORT) for at in targets if hosts[at].is_alive}
            for _ in range(INTERVAL_S):
                meanwhile() if meanwhile else world.run(1)
            self._targets |= {hub: json.loads(body) for hub, it in lists.items() if (body := result_of(it))}
            self.scrapes.add(
                ({"instance": at, **{k: v for k, v in labels.items() if k[0] != "_"}}, result_of(asked.get(at)))
                for at, labels in targets.items()
            )
        return begun_s, self.scrapes.now_s


def result_of(task):
    return task.result() if task is not None and task.done() and not task.cancelled() else None


@contextmanager
def watched(folder, layout="hubs:1", settings=None, roles=False):
    with served(layout, folder, settings or {}, roles) as federation:
        yield Watched(federation, folder)


class Fault(NamedTuple):
    """`script` is a generator: it causes the fault, yields, and mends it. It may yield a `meanwhile`."""

    script: object
    alerts: set[str]
    layout: str
    minutes: int
    settings: dict


FAULTS = {}


def fires(*alerts, layout="hubs:1", minutes=8, settings=None):
    """Declare all alerts that a fault fires within so many minutes."""

    def add(script):
        FAULTS[script.__name__] = Fault(script, {f"Mpreg{it}" for it in alerts}, layout, minutes, settings)

    return add


# nodes


@fires("NodeDown", "HubMissing", "QuorumAtRisk", "NodesMissing", layout="hubs:3", minutes=12)
def one_of_three_voters_dies(it):
    it.hubs[-1].kill()
    yield
    it.hubs[-1].start()


@fires("NodeDown", "HubMissing", layout="hubs:5")
def one_of_five_voters_dies(it):
    it.hubs[-1].kill()
    yield
    it.hubs[-1].start()


@fires("NodeDown")
def the_only_node_dies(it):
    it.hubs[0].kill()
    yield
    it.hubs[0].start()


@fires("NoTargets")
def prometheus_finds_no_target(it):
    discovers, it.discovers = it.discovers, []
    yield
    it.discovers = discovers


def cut_off_a_leaf(it):
    """Return the ways that are blocked."""
    leaf = it.federation.node("leaf", "cluster", it.hubs[-1].region, it.hubs[-1])
    it.federation.leaves.append(leaf)
    leaf.start()
    it.run(1)
    ways = [ends for hub in it.hubs for ends in permutations((leaf.machine.name, hub.machine.name))]
    for way in ways:
        it.federation.world.network.block(*way)
    return ways


@fires("NotReady", "WithoutHub", "CheckFails", "NodesMissing", layout="region:1", minutes=12)
def a_leaf_is_cut_off(it):
    ways = cut_off_a_leaf(it)
    yield
    for way in ways:
        it.federation.world.network.unblock(*way)


@fires("NotReady", layout="hubs:3", minutes=4)
def a_hub_is_left_drained(it):
    it.federation.call(it.hubs[-1], lambda node: node.drain())
    yield
    it.hubs[-1].stop(), it.hubs[-1].start()


@fires("Suspicions", layout="hubs:3", minutes=14)
def a_hub_stalls_again_and_again(it):
    seconds, process = count(), it.hubs[-1].process

    def meanwhile():
        process.pause() if 5 <= next(seconds) % 30 < 9 else process.resume()
        it.federation.world.run(1)

    yield meanwhile
    process.resume()


@fires("Busy")
def a_hub_runs_only_once_a_second(it):
    rng, world = Random(1), it.federation.world

    def meanwhile():
        it.hubs[0].process.pause()
        world.run(before_s := rng.uniform(0, 0.99))
        it.hubs[0].process.resume()
        world.run(0.01)
        it.hubs[0].process.pause()
        world.run(0.99 - before_s)
        it.hubs[0].process.resume()

    yield meanwhile


def flood(it, hub):
    """Publish twelve times as much to a hub as its link carries. Return the publisher."""

    async def listen(api):
        async with api.subscribe("news") as messages:
            async for _ in messages:
                pass

    it.program(listen, hub)
    it.federation.limit(hub, 20_000)
    return it.repeat(lambda api: api.publish("news", "x" * 60_000), 0.25)


@fires("SlowPeer", "CheckFails", layout="hubs:3")
def a_hub_gets_more_than_its_link_carries(it):
    publisher = flood(it, it.hubs[-1])
    yield
    publisher.kill()
    it.federation.limit(it.hubs[-1], inf)


@fires(
    "BackupTooOld",
    "CheckFails",
    settings={"plugins.options.backup": {"directory": "backups", "interval": 60}},
    minutes=10,
)
def backups_cannot_be_written(it):
    Path("backups").rename("away")
    Path("backups").touch()
    yield
    Path("backups").unlink()
    Path("away").rename("backups")


@fires("Bug", minutes=1)
def the_core_raises(it):
    core = it.hubs[0].api._driver.core.itself
    core.plugin_features["operations"].census.count = None
    it.run(INTERVAL_S / 60)
    del core.plugin_features["operations"].census.count
    yield


@fires("PluginErrors", minutes=1)
def a_balancer_raises(it):
    it.serve("render")
    policy = {"balancer": {"strategy": "last", "fault": "raise"}}
    it.federation.call(it.hubs[0], lambda node: node.state.put("mpreg.policy/render", policy))
    yield
    it.federation.call(it.hubs[0], lambda node: node.state.delete("mpreg.policy/render"))


# services


@fires("ServiceDown", "ServiceErrors", "RequestsFail", layout="region:1")
def the_last_instance_crashes(it):
    it.server.kill()
    yield
    it.server.start()


@fires("ServicesDegraded", "BreakerOpen", "RequestsFail", minutes=12)
def one_of_two_instances_fails(it):
    failing = it.serve("render", fails=True)
    yield
    failing.stop()


@fires("RetryBudgetSpent", "ServicesDegraded", "ServiceErrors", "RequestsFail", minutes=12)
def all_instances_fail(it):
    servers = [it.serve("pay", fails=True) for _ in range(3)]
    callers = [it.call("pay", 20, idempotent=True, at_once=30)]
    yield
    for each in (*callers, *servers):
        each.stop()


@fires("ServiceOverloaded", "ServiceErrors", "RequestsFail")
def a_service_gets_twice_what_it_can_serve(it):
    it.serve("pay", takes_s=0.5, concurrency=1)
    caller = it.call("pay", 0.25, timeout=0.9)
    yield
    caller.stop()


@fires("RequestsSlow")
def a_service_takes_two_seconds(it):
    it.serve("pay", takes_s=2)
    caller = it.call("pay", 5)
    yield
    caller.stop()


@fires("DeadLetters")
def a_job_fails_for_good(it):
    async def fail(api):
        await api.queue("mail").put(1)
        async for job in api.queue("mail").work(attempts=1):
            await job.nak()

    async def requeue_and_work(api):
        async for job in api.queue("mail.dead").work():
            await job.ack()

    it.program(fail)
    yield
    it.program(requeue_and_work)


@fires("QueueWithoutWorker")
def nobody_works_on_a_queue(it):
    async def work(api):
        async for job in api.queue("mail").work():
            await job.ack()

    it.program(lambda api: api.queue("mail").put(1))
    yield
    it.program(work)


def minutes_to_clear(alerts):
    """Return a minute more than the longest range in their rules. Most other rules have two minutes."""
    return 1 + max([2, *(int(found) for it in alerts for found in re.findall(r"\[(\d+)m\]", RULES[it]["expr"]))])


@needs_promtool
@pytest.mark.slow
@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_fires_its_alerts_and_no_others_until_it_is_mended(name, tmp_path, monkeypatch):
    fault = FAULTS[name]
    monkeypatch.chdir(tmp_path)
    with watched(tmp_path, fault.layout, fault.settings) as it:
        it.call("render")
        it.discover()
        before, script = it.run(1), fault.script(it)
        during = it.run(fault.minutes, next(script))
        next(script, None)
        it.run(minutes_to_clear(fault.alerts))
        after = it.run(1)
    assert it.scrapes.alerts((RAISED, *before), (FIRING, *during), (RAISED, *after)) == [set(), fault.alerts, set()]


# what is no fault


async def read_an_absent_key(api):
    await api.state.get("absent")


async def lose_a_race(api):
    await api.state.put("taken", 1, if_absent=True)


async def wait_for_a_lock(api):
    async with api.lock("turn"):
        await anyio.sleep(3)


async def give_up_waiting_for_a_job(api):
    with anyio.move_on_after(1.5):
        async for _ in api.queue("empty").work():
            pass


async def read_a_stream(api):
    async for _ in api.stream("tokens", None):
        pass


async def leave_a_stream(api):
    async with api.stream("tokens", None) as items:
        await anext(items)


async def hedge(api):
    await api.request("render", None, idempotent=True, hedge=0.001)


USES = (
    read_an_absent_key,
    lose_a_race,
    wait_for_a_lock,
    give_up_waiting_for_a_job,
    read_a_stream,
    leave_a_stream,
    hedge,
)


@needs_promtool
@pytest.mark.slow
@pytest.mark.parametrize("use", USES)
def test_ordinary_use_raises_no_alert(use, tmp_path):
    async def tokens(request):
        for number in range(6):
            yield number
            await anyio.sleep(0.5)

    with watched(tmp_path) as it:
        it.serve("render")
        it.program(lambda api: api.serve("tokens", tokens))
        it.call("render")
        it.repeat(use, 6), it.repeat(use, 6)
        it.discover()
        span = it.run(4)
    assert it.scrapes.alerts((RAISED, *span)) == [set()]


# keys and certificates, which the swarm's sockets do not have


def key(number):
    return {"gossip_keys": [base64.b64encode(bytes((number,)) * 32).decode()]}


def ending(files):
    """A certificate of thirty days, of which two are left."""
    cert, private = files.named("ending", node_uri(files.federation, "b"), age_days=28)
    return files.security("b", cert_file=cert, key_file=private)


def of_an_ending_root(files):
    old = Files(files.folder.with_name("ending"), age_days=28)
    return old.security("a"), old.security("b")


SECURITY = {
    "the root ends": (lambda files, others: of_an_ending_root(files), {"MpregSecurityWarning"}),
    "all is well": (lambda files, others: (files.security("a"), files.security("b")), set()),
    "a certificate ends": (
        lambda files, others: (files.security("a"), ending(files)),
        {"MpregCertificateEnds"},
    ),
    "another authority": (
        lambda files, others: (files.security("a"), others.security("b")),
        {"MpregCertificateRefused"},
    ),
    "another gossip key": (
        lambda files, others: (files.security("a", **key(1)), files.security("b", **key(2))),
        {"MpregOtherKey"},
    ),
    "the certificate of another node": (
        lambda files, others: (files.security("a"), files.security("c")),
        {"MpregImpostor"},
    ),
}
"""The sections `security` of a hub and of a node below it, and the alerts about them."""

OF_SECURITY = set().union(*(alerts for _, alerts in SECURITY.values()))


@needs_promtool
@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.usefixtures("skipping_clock")
@pytest.mark.parametrize("name", SECURITY)
async def test_a_fault_of_keys_or_certificates_fires_its_alert(name, node, files, others, tmp_path, monkeypatch):
    (of_hub, of_node), alerts = SECURITY[name][0](files, others), SECURITY[name][1]
    if "MpregImpostor" in alerts:  # else the node refuses to start
        monkeypatch.setattr("mpreg_node.security.certificates.check_own", lambda *_: None)
    scrapes, pages = Scrapes(tmp_path, time.time()), {}

    async def run(made):
        async with made as running:
            pages[made.id] = NodeMetrics(running, [])
            await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run, hub := node("a", "global", "us", security=of_hub))
        for number in range(24):
            await anyio.sleep(INTERVAL_S)
            scrapes.add(({"instance": at}, page.exposition("")[0]) for at, page in pages.items())
            if number == 0:
                tasks.start_soon(run, node("b", "regional", "us", above=hub, security=of_node))
        tasks.cancel_scope.cancel()
    assert scrapes.alerts((FIRING, 0, scrapes.now_s))[0] & OF_SECURITY == alerts


def test_each_alert_has_a_fault():
    assert RULES.keys() == OF_SECURITY.union(*(fault.alerts for fault in FAULTS.values()))


# the queries of the manual


def queries_of_the_manual():
    """Return each line of a block, and each inline code, that has a metric with a selector, a range or a comparison."""
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    lines = (line for page in pages for line in page.read_text().splitlines())
    texts = (text for line in lines for text in (line.split("`")[1::2] if "`" in line else [line]))
    is_query = re.compile(r"\b(mpreg|federation|membership|gossip|consensus)_\w+(\{\w+[=!]|\[\d+[smh]|\)? [<>] \d)")
    return {text for text in texts if is_query.search(text)}


CHECKED = {
    "autoscaler": "mpreg_service_demand",
    "tolerance": "mpreg_failures_tolerated",
    "refusals": "mpreg_access_refused_total",
}
"""For each query that a test below evaluates, a metric that only it has."""


def query(name):
    (found,) = (it for it in queries_of_the_manual() if CHECKED[name] in it)
    return found


def test_each_query_of_the_manual_has_a_test():
    assert queries_of_the_manual() == {*map(query, CHECKED)}


def values(scrapes, expression, *times_s):
    return [[value for _, value in found] for found in scrapes.query(*((expression, at_s) for at_s in times_s))]


@needs_promtool
@pytest.mark.slow
@pytest.mark.parametrize("other_services", [0, 40])
def test_the_autoscaler_keeps_an_instance_for_short_calls_and_none_after_five_idle_minutes(other_services, tmp_path):
    async def handle(request):
        pass

    async def serve_and_call_others(api):
        for name in (f"other-{number}" for number in range(other_services)):
            await api.serve(name, handle)
            await api.request(name, None)

    with watched(tmp_path) as it:
        it.repeat(serve_and_call_others, 20)
        _, unused_s = it.run(1)
        it.program(lambda api: api.request("render", None))
        _, once_s = it.run(4.5)
        caller = it.call("render", 1.7)
        begun_s, ended_s = it.run(6)
        caller.stop()
        _, idle_s = it.run(5.5)
    busy = range(begun_s, ended_s + 1, INTERVAL_S)
    wanted = values(it.scrapes, query("autoscaler"), unused_s, once_s, *busy, idle_s)
    assert wanted == [[0], [1], *[[1]] * len(busy), [0]]


@needs_promtool
@pytest.mark.slow
@pytest.mark.parametrize("is_served", [True, False], ids=["running", "waiting"])
def test_the_autoscaler_asks_for_an_instance_for_every_four_calls(is_served, tmp_path):
    with watched(tmp_path) as it:
        it.server.stop()
        if is_served:
            it.serve("render", takes_s=100, concurrency=20)
        it.call("render", 40, at_once=9, timeout=200, wait_for_ready=True)
        _, at_s = it.run(1.25)
    assert values(it.scrapes, query("autoscaler"), at_s) == [[3]]


@needs_promtool
@pytest.mark.slow
def test_the_query_of_failure_tolerance_fires_once_the_pool_cannot_lose_a_region(tmp_path):
    with watched(tmp_path, "redundant:3") as it:
        _, whole_s = it.run(0.75)
        for hub in it.hubs:
            if hub.region == it.hubs[-1].region:
                hub.kill()
        _, reduced_s = it.run(1)
    assert values(it.scrapes, query("tolerance"), whole_s, reduced_s) == [[], [0]]


@needs_promtool
@pytest.mark.slow
def test_the_count_of_refusals_grows_only_while_a_role_that_is_not_enforced_lacks_a_grant(tmp_path):
    role = "security.authorization.roles.program"
    with watched(
        tmp_path, settings={role: {"enforce": False, "serve": ["render"], "call": ["render"]}}, roles=True
    ) as it:
        it.call("render")
        _, granted_s = it.run(1.5)
        it.repeat(lambda api: api.state.put("key", 1))
        _, lacking_s = it.run(1)
    [[granted], [lacking]] = values(it.scrapes, f"sum(increase({query('refusals')}[1m]))", granted_s, lacking_s)
    assert granted == 0 < lacking


# Grafana


ALWAYS = {
    "Nodes A", "Members by status A", "Round trip to members (p90) A", "Traffic by plane A", "Event loop lag A",
    "CPU A", "Memory A",
}  # fmt: skip
"""The queries that are above 0 in an idle federation, by panel."""


@needs_promtool
@pytest.mark.slow
def test_each_panel_shows_the_load_or_the_fault_that_it_is_for(tmp_path):
    async def decline(request):
        raise DeclinedError("busy")

    async def send_nonsense(api):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.bind(("0.0.0.0", 0))
            sender.sendto(b"nonsense", (it.hubs[0].machine.name, 8081))

    shown = {
        f"{panel['title']} {it['refId']}": it["expr"].replace("$job", "mpreg").replace("$__rate_interval", "1m")
        for panel in json.loads((FOLDER / "dashboard.json").read_text())["panels"]
        for it in panel["targets"]
    }
    with watched(tmp_path, "planet:2") as it:
        _, idle_s = it.run(2)
        for hub in (it.hubs[0], it.hubs[-1]):
            it.serve("pay", takes_s=2, concurrency=1, hub=hub)
        it.call("pay", 0.4, timeout=8)
        it.program(lambda api: api.serve("shy", decline)), it.call("shy")
        it.repeat(lambda api: api.state.put("key", 1, consistency="linearizable"))
        it.repeat(send_nonsense)
        begun_s, _ = it.run(1)
        flood(it, it.hubs[1])
        cut_off_a_leaf(it)
        it.hubs[2].kill()
        _, ended_s = it.run(2)
    during = f"[{ended_s - begun_s}s:{INTERVAL_S}s]"
    idle = it.scrapes.query(*((f"({expr}) > 0", idle_s) for expr in shown.values()))
    troubled = it.scrapes.query(*((f"max_over_time((({expr}) > 0){during})", ended_s) for expr in shown.values()))
    assert [name for name, found in zip(shown, troubled, strict=True) if not found] == []
    assert {name for name, found in zip(shown, idle, strict=True) if found} == ALWAYS
