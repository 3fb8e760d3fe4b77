"""A client's hub is cut off from its pool, and the client still reaches that hub and the others."""

import anyio
import pytest
from swarm.plan import ENGINES

from mpreg_core.errors import LeaseLostError, NoQuorumError

pytestmark = pytest.mark.slow


def worker_at(federation, hubs):
    client = federation.client("worker", hubs)
    assert federation.wait(lambda: client.is_running, 5)
    return client, next(hub for hub in hubs if hub.name == client.api.hub)


def cut_off(federation, hub):
    for other in federation.hubs:
        federation.world.network.block(hub.machine.name, other.machine.name)
        federation.world.network.block(other.machine.name, hub.machine.name)
    return next(other for other in federation.deciders if other is not hub)


def take_job(federation, client, scope):
    federation.call(client, lambda api: api.queue("mail", scope=scope).put(1))
    return federation.call(client, lambda api: anext(api.queue("mail", scope=scope).work(within=30)))


def jobs_left(federation, hub, scope):
    async def drain(node):
        return [job.payload async for job in node.queue("mail", scope=scope).work(until_empty=True)]

    return federation.call(hub, drain)


@pytest.mark.parametrize("cut_for_s", [0, 10])
@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:3"), ("raft", "region:2")])
def test_a_job_is_extended_and_acknowledged_at_another_hub(federation, cut_for_s):
    client, hub = worker_at(federation, federation.deciders)
    job = take_job(federation, client, federation.scope)
    other = cut_off(federation, hub)
    federation.world.run(cut_for_s)
    federation.call(client, lambda api: job.extend())
    federation.call(client, lambda api: job.ack(), within_s=12)
    assert client.api.hub == hub.name
    federation.world.run(35)
    assert jobs_left(federation, other, federation.scope) == []
    assert sum(it.process is client.process for it in federation.internet.connections) == 1


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "planet:2")])
def test_a_hub_of_another_region_acknowledges_no_job_of_this_one(federation):
    near, far = (hub for hub in federation.hubs if hub.tier == "local")
    client, hub = worker_at(federation, [near, far])
    job = take_job(federation, client, "region")
    cut_off(federation, hub)
    with pytest.raises(NoQuorumError):
        federation.call(client, lambda api: job.ack())


@pytest.mark.parametrize("engine", ENGINES)
def test_a_lock_is_released_at_another_hub(federation):
    client, hub = worker_at(federation, federation.hubs)

    async def hold(api):
        async with api.lock("ledger", ttl=300):
            other = cut_off(federation, hub)
            await anyio.sleep(5)
        return other

    async def try_lock(node):
        async with node.lock("ledger", timeout=0) as lease:
            return lease.token

    assert federation.call(federation.call(client, hold), try_lock)


@pytest.mark.parametrize("engine", ["quorum"])
def test_a_holder_that_cannot_write_loses_its_lock(federation):
    client, hub = worker_at(federation, federation.hubs)

    async def hold(api):
        async with api.lock("ledger", ttl=10):
            cut_off(federation, hub)
            await anyio.sleep(20)

    with pytest.raises(LeaseLostError):
        federation.call(client, hold)
