"""A node that leaves: what runs is finished, and whoever stops it midway gets their program back."""

from contextlib import suppress
from types import SimpleNamespace

import anyio
import httpx2
import pytest
from cancelling import each_run, ways_to_cancel
from free_ports import free_ports
from real_nodes import lasting_ports, port_of, until

from mpreg_admin_http.routes.table import ROUTES
from mpreg_client import Client
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import PayloadTooLargeError, UnavailableError
from mpreg_core.limits import ITEM_BYTES_MAX
from mpreg_node.api import shutdown
from mpreg_node.runtime import clock

pytestmark = pytest.mark.anyio

WITH_HTTP = {"services": True, "monitoring": {"metrics_port": 0}}


async def live(runner, leave, *, task_status):
    """Run a node until `leave` is set; starts with its api."""
    async with runner as api:
        task_status.started(api)
        await leave.wait()


@pytest.mark.slow
async def test_a_node_that_stops_finishes_what_runs_and_refuses_what_is_new(node):
    hub = node("hub", "local", "us", **WITH_HTTP)
    assert hub.grace_s == 30
    leave, may_end = anyio.Event(), anyio.Event()
    begun, answers = set(), {}

    async def slow(request):
        begun.add(request.payload)
        await may_end.wait()
        return request.payload

    async def ask(client, service):
        answers[service, "client"] = (await client.request(service, f"client {service}", timeout=60)).payload

    async def post(http, service):
        body = {"service": service, "payload": f"http {service}", "timeout": 60}
        answers[service, "http"] = (await http.post("/api/requests", json=body)).json()["payload"]

    async with anyio.create_task_group() as tasks:
        api = await tasks.start(live, hub, leave)
        await api.serve("mine", slow)
        url = f"http://{hub.served['http']}"
        async with (
            Client(port_of(hub)) as client,
            httpx2.AsyncClient(base_url=url, trust_env=False, timeout=60) as http,
        ):
            await client.serve("theirs", slow)
            async with anyio.create_task_group() as asking:
                for service in ("mine", "theirs"):
                    asking.start_soon(ask, client, service)
                    asking.start_soon(post, http, service)
                await until(lambda: len(begun) == 4)
                leave.set()
                await until(lambda: not api.ready())
                assert (await http.get("/health")).json()["status"] == "draining"
                refused = await http.post("/api/requests", json={"service": "mine", "payload": "late"})
                assert (refused.status_code, refused.json()["error"]["definite"]) == (503, True)
                assert int(refused.headers["retry-after"]) >= 1
                may_end.set()
    assert set(answers.values()) == begun
    assert len(answers) == 4


@pytest.mark.slow
async def test_a_node_that_leaves_does_not_say_that_its_strategies_broke(node, caplog):
    hub = node("hub", "local", "us", monitoring={"health_check_interval": 0.01})
    async with hub as api:
        hub.driver.carry_out(hub.driver.core.leave(clock.now_ns()))
        assert "after errors" not in str(api.health())
        caplog.clear()
        with anyio.fail_after(20):
            await hub._watch_health(api, None)
    assert [line for line in caplog.messages if line.startswith("health:")] == []


WRITES = [
    # method, path, body, whether a draining node refuses it: what it would have to finish or to keep
    ("POST", "/api/requests", {"service": "mpreg.echo"}, True),
    ("POST", "/api/traces", {"service": "mpreg.echo"}, True),
    ("POST", "/api/messages", {"topic": "t", "payload": 1}, False),
    ("PUT", "/api/state/{key}", {"value": 1}, False),
    ("PUT", "/api/state/{key}", {"value": 1, "ephemeral": True}, True),
    ("DELETE", "/api/state/{key}", None, False),
    ("POST", "/api/consensus/proposals", {"key": "k", "value": 1}, False),
    ("POST", "/api/consensus/proposals/{id}/votes", {"vote": "yes"}, False),
    ("POST", "/api/registry/clusters", {"id": "known", "services": ["s"]}, False),
    ("POST", "/api/registry/clusters", {"id": "new", "services": ["s"]}, True),
    ("PUT", "/api/registry/clusters/{id}/heartbeat", {}, False),
    ("PUT", "/api/registry/clusters/{id}/maintenance", {}, False),
    ("DELETE", "/api/registry/clusters/{id}/maintenance", None, False),
    ("DELETE", "/api/registry/clusters/{id}", None, False),
    ("POST", "/api/gossip/test-message", None, False),
    *(("POST", f"/api/{kind}/{{name}}/acquire", None, True) for kind in ("locks", "leaders")),
    *(
        ("POST", f"/api/{kind}/{{name}}/{verb}", {"token": 1}, False)
        for kind in ("locks", "leaders")
        for verb in ("renew", "release")
    ),
    ("POST", "/api/queues/{name}/put", {"jobs": [{}]}, True),
    *(("POST", f"/api/queues/{{name}}/{verb}", None, True) for verb in ("fetch", "requeue", "purge")),
    *(("POST", f"/api/queues/{{name}}/{verb}", {"receipt": ""}, False) for verb in ("ack", "nak", "extend")),
    *(("POST", f"/api/queues/{{name}}/{verb}", {"pattern": "a"}, True) for verb in ("bind", "unbind")),
    ("POST", "/api/counters/{key}", None, False),
    ("POST", "/join", {"token": "a", "public_key": "a", "host": "a"}, False),
]


def test_it_is_decided_for_every_call_that_writes_whether_a_draining_node_takes_it():
    writing = {(each.method, each.path.replace(":path", "")) for each in ROUTES if each.method != "GET"}
    assert {row[:2] for row in WRITES} == {call for call in writing if not call[1].startswith("/admin/")}


@pytest.mark.slow
async def test_a_draining_node_takes_over_http_what_is_done_at_once_and_refuses_what_is_not(node):
    runner = node("hub", "local", "us", **WITH_HTTP)
    async with runner as api, httpx2.AsyncClient(base_url=f"http://{runner.served['http']}", trust_env=False) as http:
        await api.register(Cluster(id="known", services=("s",)))
        await http.post("/api/locks/first/acquire", json={"wait": 30})  # the pool decides by now
        await api.drain()
        for method, path, body, is_refused in WRITES:
            answer = await http.request(method, path.format(key="k", id="known", name="n"), json=body)
            assert (answer.status_code == 503) == is_refused, (method, path, answer.text)
            if is_refused:
                error = answer.json()["error"]
                assert (answer.headers["retry-after"], error["definite"], error["retryable"]) == ("1", True, True)


@pytest.mark.slow
async def test_a_node_without_clients_waits_for_nobody(node, monkeypatch):
    monkeypatch.setattr("mpreg_node.api.shutdown.QUIET_S", 60)
    with anyio.fail_after(20):
        async with node("hub", "local", "us"):
            pass


async def test_a_node_with_clients_stays_for_a_moment_after_its_last_request(monkeypatch):
    time = SimpleNamespace(now_s=0.0, move_on_after=anyio.move_on_after)

    class Driver:
        core = SimpleNamespace(drain=lambda now_ns: [], clients=["one"], handoff=SimpleNamespace(is_over=lambda: True))
        core.state = SimpleNamespace(settings=SimpleNamespace(tier="local"), lowest_first=tuple)
        core.itself = SimpleNamespace(messages=SimpleNamespace(custody=SimpleNamespace(to_hand_over=int)))
        under_way = property(lambda self: time.now_s < 3)

        def carry_out(self, actions):
            assert actions == []

    async def sleep(seconds):
        time.now_s += seconds

    time.sleep, time.current_time = sleep, lambda: time.now_s
    monkeypatch.setattr(shutdown, "anyio", time)
    monkeypatch.setattr(shutdown, "_awaits_successor", lambda core: False)
    await shutdown.finish(Driver(), 60)
    assert time.now_s == pytest.approx(3 + shutdown.QUIET_S, abs=2 * shutdown.LOOK_S)


@pytest.mark.slow
async def test_what_does_not_end_in_time_is_cut_off_and_whoever_waits_is_told(node, caplog):
    hub, leave = node("hub", "local", "us"), anyio.Event()
    hub.grace_s = 0.05

    async def stuck(request):
        leave.set()
        await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        api = await tasks.start(live, hub, leave)
        await api.serve("mine", stuck)
        with pytest.raises(UnavailableError) as cut:
            await api.request("mine", 1, timeout=60)
        assert cut.value.definite is False
        with pytest.raises(UnavailableError, match="the node is stopping"):
            await api.request("mine", 1)
    assert "requests that did not end within node.drain_timeout (0.05 s): 1" in caplog.text


@pytest.mark.slow
async def test_a_command_that_was_refused_keeps_no_node_from_leaving(node):
    runner = node("hub", "local", "us")
    async with runner as api:
        with pytest.raises(PayloadTooLargeError):
            await api.propose("k", "x" * ITEM_BYTES_MAX, scope="pool")
        assert runner.driver.under_way == 0


async def is_served(endpoint):
    try:
        async with await anyio.connect_tcp(*endpoint):
            return True
    except OSError:
        return False


@pytest.mark.slow
@ways_to_cancel
async def test_a_node_that_is_cancelled_while_it_starts_works_or_departs_is_gone_and_its_program_goes_on(
    node, cancelled
):
    runners = []
    http_port, metrics_port = free_ports(2)
    ports = {"network": lasting_ports() | {"listen_port": http_port}, "monitoring": {"metrics_port": metrics_port}}

    async def program():
        runners.append(node("g", "global", "us", services=True, durable=True, **ports))
        async with anyio.create_task_group() as tasks, runners[-1] as api:
            begun = anyio.Event()

            async def work(request):
                begun.set()
                while api.ready():
                    await anyio.sleep(0.001)

            async def ask():
                with suppress(UnavailableError):  # the node is gone before this is cancelled
                    await api.request("work", 1)

            await api.serve("work", work)
            tasks.start_soon(ask)
            await begun.wait()

    async for _ in each_run(program, cancelled):
        for endpoint in (*runners[-1].endpoints.values(), *runners[-1].served.values()):
            assert not await is_served(endpoint)
    assert len(runners) > 5


@pytest.mark.slow
async def test_a_lock_that_is_granted_as_its_http_caller_hangs_up_is_freed(node, monkeypatch):
    runner = node("hub", "local", "us", **WITH_HTTP)
    async with runner as api, httpx2.AsyncClient(base_url=f"http://{runner.served['http']}", trust_env=False) as http:
        await api.state.put("ready", 1, scope="pool", consistency="linearizable")
        take = api.keys.take

        async def unheard(*key_and_value, **how):
            await take(*key_and_value, **how)
            calling.cancel()
            await anyio.sleep_forever()

        monkeypatch.setattr(api.keys, "take", unheard)
        with anyio.CancelScope() as calling:
            await http.post("/api/locks/a/acquire", json={"wait": 30, "ttl": 120, "scope": "pool"})
        await until(lambda: not api.state.list("mpreg.locks/")[0])
