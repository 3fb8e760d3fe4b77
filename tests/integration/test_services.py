"""Between real processes: requests are shared, a sick instance is avoided, and a registration outlives its hub."""

import time
from collections import Counter
from contextlib import AsyncExitStack, ExitStack

import anyio
import pytest
from applications import Application

from mpreg_client import Client, Cluster, MpregError, NotFoundError, Request

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120), pytest.mark.slow]

HUBS = {"one hub": ("us-1", "us-1", "us-1"), "three hubs": ("us-1", "us-2", "us-3")}
USUAL_S = 0.02
DELAYS_S = {"raises": USUAL_S, "hangs": 60.0, "is slow": 10 * USUAL_S}
STALL_S, ROUNDS_MAX = 0.25, 6


@pytest.fixture(scope="module")
def federation(module_tools, tmp_path_factory):
    """No hub has a disk."""
    tools, folder = module_tools, tmp_path_factory.mktemp("services")
    places = [tools.Place("g", "global", "us"), *(tools.Place(it, "regional", it, "g") for it in ("us", "eu"))]
    places += [tools.Place(hub, "local", hub[:2], hub[:2]) for hub in ("us-1", "us-2", "us-3", "eu-1")]
    federation, ports = tools.Federation(places), {place.id: tools.free_ports() for place in places}
    for name, tier, region, parent in places:
        config = {"node": {"id": name, "hub_tier": tier, "region": region}, "network": {"listen_host": "127.0.0.1"}}
        if parent:
            config["node"]["parent_hub"] = parent
            config["federation"] = {"peers": {parent: tools.peer_of(ports[parent])}}
        federation.nodes[name] = tools.node(folder, config, ports=ports[name])
    federation.start_all()
    return federation


def client_at(federation, hub, **more):
    return Client(f"127.0.0.1:{federation[hub].ports['routing_port']}", **more)


async def listed(client, service, is_so):
    """Wait until the catalog says something of a service."""
    with anyio.fail_after(20):
        async with client.watch_services(service) as changes:
            async for services in changes:
                if services and is_so(services[0]):
                    return services[0]
    raise AssertionError("a watch does not end")


class Program:
    """A client's handler that behaves as an `Application` does."""

    def __init__(self, name):
        self.name, self.status, self.delay_s, self.calls = name, 200, 0.0, []

    async def handle(self, request: Request):
        self.calls.append(time.monotonic())
        await anyio.sleep(self.delay_s)
        if self.status != 200:
            raise RuntimeError("the database is down")
        return self.name


async def ask(client, service, count, every_s=0.01):
    """Idempotent requests at a steady rate, with at most 12 in flight: a slow machine lowers the rate."""
    slots, outcomes = anyio.Semaphore(12), Counter()

    async def once():
        begun_s = time.monotonic()
        try:
            await client.request(service, 1, timeout=1.0, idempotent=True)
            outcomes["ok"] += 1
        except MpregError as error:
            outcomes[error.code] += 1
        finally:
            outcomes["late"] += time.monotonic() - begun_s > STALL_S
            slots.release()

    async with anyio.create_task_group() as tasks:
        for _ in range(count):
            await slots.acquire()
            tasks.start_soon(once)
            await anyio.sleep(every_s)
    return outcomes


async def measure(client, service, count, instances, sick=None):
    """Return the calls of each instance, and the outcomes. Repeat a round in which the machine has stalled a process.

    Requests rightly avoid a hub that stalls, or time out. Only those that reach the `sick` instance may be late.
    """
    for _ in range(ROUNDS_MAX):
        since_s = time.monotonic()
        outcomes = await ask(client, service, count)
        calls = {it: sum(at_s >= since_s for at_s in it.calls) for it in instances}
        if outcomes["late"] <= calls.get(sick, 0):
            break
    return [*calls.values()], outcomes


@pytest.mark.parametrize(
    ("kind", "placement", "sickness"),
    [
        ("clients", "one hub", "raises"),
        ("clients", "three hubs", "hangs"),
        ("clients", "three hubs", "is slow"),
        ("applications", "one hub", "hangs"),
        ("applications", "three hubs", "raises"),
    ],
)
def test_three_instances_share_the_requests_until_one_is_sick(federation, kind, placement, sickness):
    service = f"{kind}-{placement}-{sickness}".replace(" ", "-")

    async def main(applications):
        async with AsyncExitStack() as stack:
            far, instances = await stack.enter_async_context(client_at(federation, "eu-1")), []
            for number, hub in enumerate(HUBS[placement]):
                name = f"{service}-{number}"
                client = await stack.enter_async_context(client_at(federation, hub, name=name, drain_timeout=0.1))
                if kind == "clients":
                    instances.append(Program(name))
                    await client.serve(service, instances[-1].handle)
                else:
                    instances.append(applications.enter_context(Application(name)))
                    await client.register(Cluster(id=name, services=[service], endpoints=[instances[-1].url]))
                    stack.push_async_callback(client.deregister, name)
                instances[-1].delay_s = USUAL_S
            await listed(far, service, lambda it: it.available == 3)
            for instance in instances:  # the first call of a hub to an application loads a plugin
                await far.request(service, 1, target=instance.name, timeout=20)
            calls, _ = await measure(far, service, 150, instances)
            shares = [count / 150 for count in calls]
            assert all(0.26 <= share <= 0.40 for share in shares), shares

            sick = instances[0]
            sick.status, sick.delay_s = 500 if sickness == "raises" else 200, DELAYS_S[sickness]
            found = None

            async def ask_until_found():
                """An ejection needs a time-out after the peers' replies, and a silent instance first loses turns."""
                while found is None:
                    await ask(far, service, 200)

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(ask_until_found)
                found = await listed(far, service, lambda it: it.available == 2)
            calls, outcomes = await measure(far, service, 200, instances, sick)
            print(f"{service}: shares {[round(share, 2) for share in shares]}, then calls {calls}, {dict(outcomes)}")
            assert calls[0] < 0.05 * sum(calls)
            assert outcomes["ok"] >= 198
            assert (found.status, found.instances[-1].id) == ("degraded", sick.name)
            reason = {"raises": "errors", "hangs": "timeouts", "is slow": "slow"}[sickness]
            assert found.instances[-1].breaker_reason.startswith(reason)

    with ExitStack() as applications:
        anyio.run(main, applications)


def test_a_registered_service_answers_again_after_its_hub_is_killed(federation, module_tools):
    until, home, far = module_tools.until, federation["us-1"], federation["eu-1"]

    def request(timeout_s=1):
        return far.ask("POST", "/api/requests", {"service": "orders", "payload": 1, "timeout": timeout_s})

    with Application("orders") as orders:
        body = {"id": "orders-1", "services": ["orders"], "endpoints": [orders.url], "check": orders.url}
        assert home.ask("POST", "/api/registry/clusters", body | {"check_interval": 1})[0] == 201
        until(lambda: request()[0] == 200, 20, "it is served")
        home.kill()
        took_s = until(lambda: request()[0] == 200, 20, "it is served again")
        print(f"answered again after {took_s:.2f} s")
        successor = request(20)[1]["served_by"]
        assert successor in ("us-2", "us-3")

        for hub in ("us-2", "us-3", "us", "eu-1", "g"):
            status, cluster = federation[hub].ask("PUT", "/api/registry/clusters/orders-1/heartbeat", {"load": 0.25})
            assert (status, cluster["hub"], cluster["home"], cluster["load"]) == (200, successor, "us-1", 0.25), hub
        orders.status = 503
        until(
            lambda: "its only instance is unhealthy: orders-1: expected a status of 2xx" in str(request()),
            20,
            "checked",
        )
        orders.status = 200

        home.start()
        until(lambda: request()[1].get("served_by") == "us-1", 30, "it is at home again, although that has no disk")
        until(lambda: not federation[successor].get("/api/registry/clusters")["clusters"], 20, "and only there")

        async def deregister():
            async with client_at(federation, "eu-1") as client:
                await client.deregister("orders-1")
                with pytest.raises(NotFoundError):
                    await client.heartbeat("orders-1")

        anyio.run(deregister)
        assert home.get("/api/registry/clusters")["clusters"] == []
