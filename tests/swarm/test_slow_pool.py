"""Leases in a pool that is slow, or busy with large values. The hubs and clients are whole, as in the swarm."""

from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from swarm import slow_pool
from swarm.plan import ENGINES
from swarm.slow_pool import Holder

from mpreg_admin_http.routes import locks as routes_locks
from mpreg_core.errors import ExistsError, LeaseLostError, MpregError, NoQuorumError, NotFoundError, UnavailableError
from mpreg_node.features.locks.wait_queues import WaitQueues

pytestmark = pytest.mark.slow
each_engine = pytest.mark.parametrize("engine", ENGINES)


def connected(federation, name, hub):
    client = federation.client(name, [hub])
    assert federation.wait(lambda: client.is_running, 5)
    return client


def slow_down(federation, sync_s):
    for hub in federation.deciders:
        hub.machine.sync_s = sync_s


@each_engine
@pytest.mark.parametrize(
    ("layout", "ttl_s", "sync_s"), [("hubs:1", 60, 6), ("planet:1", 5, 0.42), ("hubs:3", 15, 1), ("hubs:3", 30, 2.2)]
)
def test_a_lease_is_granted_kept_and_ended_by_slow_decisions(federation, ttl_s, sync_s):
    slow_down(federation, sync_s)
    client = connected(federation, "holder", federation.hubs[-1])
    holder = Holder(federation, client, "lock", ttl_s)
    holder.acquire()
    assert federation.wait(lambda: holder.holds, 4 * ttl_s)
    assert not federation.wait(lambda: holder.loss, 3 * ttl_s), holder.loss
    assert holder.slowest_s > 0.1 * ttl_s
    client.kill()
    locks = partial(federation.hubs[0].look, lambda node: node.state.list("mpreg.locks/")[0])
    assert federation.wait(lambda: not locks(), 3 * ttl_s)


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1"), ("quorum", "planet:1")])
def test_a_node_keeps_its_ephemeral_key_by_slow_decisions(federation):
    hub = federation.hubs[-1]
    federation.call(hub, lambda node: node.state.put("mine", 1, ephemeral=True, consistency="linearizable"))
    slow_down(federation, 1.6)
    federation.world.run(50)
    assert federation.call(federation.hubs[0], lambda node: node.state.get("mine")).value == 1


@pytest.mark.parametrize(("engine", "layout", "settings"), [("quorum", "hubs:1", {"quorum.max_proposals": 24})])
def test_the_attempts_of_many_holders_do_not_fill_a_slow_engine(federation):
    client, lost = connected(federation, "holder", federation.hubs[0]), []

    async def hold(number):
        await anyio.sleep(number / 2.5)
        try:
            async with client.api.lock(f"lock-{number}", ttl=30):
                await anyio.sleep_forever()
        except LeaseLostError:
            lost.append(number)

    for number in range(24):
        client.process.spawn(partial(hold, number))
    federation.world.run(10)
    slow_down(federation, 2.4)
    assert not federation.wait(lambda: lost, 70)


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "planet:1")])
def test_proposers_do_not_preempt_each_other_for_ever(federation):
    """A read at another hub finds the open instance, and begins a ballot to complete it."""
    holder = Holder(federation, connected(federation, "holder", federation.hubs[-1]), "lock", 60)
    holder.acquire()
    slow_down(federation, 2.3)
    federation.world.run(10)
    for hub in federation.deciders * 4:
        hub.process.spawn(partial(hub.api.state.get, "key", consistency="linearizable", timeout=60))
        federation.world.run(10)
    assert (holder.holds, holder.loss) == (True, "")
    assert holder.slowest_s < 20


@pytest.mark.parametrize(("engine", "layout"), [("raft", "hubs:5")])
@pytest.mark.parametrize("loses_leader", [False, True])
def test_a_quorum_that_needs_slow_disks_elects_at_most_once(federation, loses_leader):
    def status(hub):
        return hub.stack().consensus.machine.snapshot()

    assert federation.wait(lambda: len(federation.hubs[0].voters()) == 5, 100)
    leader, fast, *slow = sorted(federation.hubs, key=lambda hub: status(hub).role != "leader")
    term = status(fast).term
    for hub in slow:
        hub.machine.sync_s = 5
    if loses_leader:
        leader.kill()
    federation.call(fast, lambda node: node.state.put("key", 2, consistency="linearizable", timeout=30))
    assert status(fast).term == term + loses_leader


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1"), ("quorum", "hubs:3")])
def test_a_slow_pool_revokes_no_permit_for_which_a_program_still_asks(federation, monkeypatch):
    revoked = []
    monkeypatch.setattr(WaitQueues, "_revoke", lambda queues, full: revoked.append(full.key))
    holder = Holder(federation, connected(federation, "holder", federation.hubs[-1]), "semaphore", 60)
    federation.world.run(1)
    holder.stop()  # its own writes would double the time of each decision
    slow_down(federation, 6)
    holder.acquire()
    assert federation.wait(lambda: holder.holds, 70)
    assert revoked == []


@each_engine
def test_a_slow_pool_passes_a_released_lock_on(federation):
    first, second = (
        Holder(federation, connected(federation, it.name[-1], it), "lock", 120) for it in federation.hubs[:2]
    )
    first.acquire()
    assert federation.wait(lambda: first.holds, 5)
    second.acquire()
    slow_down(federation, 2.2)
    federation.world.run(10)
    first.stop()
    assert federation.wait(lambda: second.holds, 50)


@pytest.mark.parametrize(
    ("engine", "layout", "within_s", "sync_s"),
    [
        ("quorum", "hubs:3", 30, 2.2),
        ("quorum", "planet:1", 120, 6),
        ("raft", "hubs:3", 30, 2.2),
        ("raft", "hubs:1", 120, 11),
    ],
)
def test_a_job_is_delivered_extended_and_acknowledged_by_slow_decisions(federation, within_s, sync_s):
    client = connected(federation, "worker", federation.hubs[-1])
    federation.call(client, lambda api: api.queue("slow").put(1))
    slow_down(federation, sync_s)

    async def work(api):
        job = await anext(api.queue("slow").work(within=within_s))
        await job.extend()
        await job.ack()
        return job.attempt

    assert federation.call(client, work, within_s=within_s) == 1


@pytest.mark.parametrize("engine", ["quorum"])
def test_a_free_lock_is_granted_over_http_without_a_wait_and_a_held_one_is_refused_at_once(federation):
    def acquire(holder, node):
        body, backend = routes_locks.AcquireBody(holder=holder, id=holder), SimpleNamespace(keys=node.state)
        call = SimpleNamespace(body=body, path={"name": "a"}, backend=backend, begin_work=lambda: None)
        return routes_locks.acquire(routes_locks.LOCKS, call)

    slow_down(federation, 0.3)
    assert federation.call(federation.hubs[0], partial(acquire, "first")).token
    with pytest.raises(ExistsError):
        federation.call(federation.hubs[0], partial(acquire, "second"), within_s=1)


@pytest.mark.parametrize("engine", ["quorum"])
def test_an_extension_without_a_quorum_fails_while_the_worker_still_has_its_job(federation):
    client = connected(federation, "worker", federation.hubs[0])
    federation.call(client, lambda api: api.queue("slow").put(1))
    job = federation.call(client, lambda api: anext(api.queue("slow").work(within=30)))
    for hub in federation.hubs[1:]:
        hub.kill()
    federation.world.run(15)
    with pytest.raises(NoQuorumError):
        federation.call(client, lambda api: job.extend(), within_s=12)


async def put_values(api, number):
    await api.state.put(f"import/{number}", "x" * 200_000, consistency="linearizable", timeout=30)


async def put_jobs(api, number):
    await api.queue(f"import-{number}").put(b"x" * 95_000, b"x" * 95_000)


@pytest.mark.parametrize(
    ("engine", "layout", "put"),
    [
        ("quorum", "hubs:3", put_values),
        ("raft", "hubs:3", put_values),
        ("quorum", "planet:1", put_values),
        ("quorum", "hubs:3", put_jobs),
    ],
)
def test_an_import_waits_and_holds_up_neither_leases_nor_small_writes(federation, put):
    hub = federation.hubs[-1]
    holder = Holder(federation, connected(federation, "holder", hub), "lead", 5)
    holder.acquire()
    importer = connected(federation, "importer", hub)
    federation.world.network.faults.bandwidth_bytes_s = slow_pool.BANDWIDTH_BYTES_S
    puts = [importer.process.spawn(partial(put, importer.api, number)) for number in range(30)]
    assert federation.wait(lambda: all(it.done() for it in puts), 30)
    assert (holder.holds, holder.loss) == (True, "")
    assert holder.slowest_s < 0.8


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1")])
@pytest.mark.parametrize("verb", ["eventual", "linearizable", "propose"])
def test_a_leader_keeps_its_lease_during_its_own_import(federation, verb):
    client = connected(federation, "holder", federation.hubs[0])
    holder = Holder(federation, client, "lead", 5)
    holder.acquire()
    assert federation.wait(lambda: holder.holds, 5)
    federation.world.network.faults.bandwidth_bytes_s = slow_pool.BANDWIDTH_BYTES_S / 5
    write = client.api.propose if verb == "propose" else partial(client.api.state.put, consistency=verb)
    puts = [client.process.spawn(partial(write, f"import/{it}", "x" * 200_000, timeout=30)) for it in range(70)]
    assert federation.wait(lambda: all(it.done() for it in puts), 30)
    assert not holder.loss


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1")])
def test_the_eventual_writes_that_fit_into_the_send_buffer_share_their_syncs(federation):
    client = connected(federation, "importer", federation.hubs[0])
    slow_down(federation, 1)
    put = partial(client.api.state.put, value="x" * 200_000, consistency="eventual")
    puts = [client.process.spawn(partial(put, f"import/{it}")) for it in range(40)]
    assert federation.wait(lambda: all(it.done() for it in puts), 3)


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:3")])
def test_large_writes_without_a_quorum_hold_up_no_eventual_ones(federation):
    client = connected(federation, "importer", federation.hubs[0])
    for hub in federation.hubs[1:]:
        hub.kill()

    async def put(number):
        with suppress(MpregError):
            await put_values(client.api, number)

    for number in range(50):
        client.process.spawn(partial(put, number))
    federation.world.run(0.1)
    how = {"consistency": "eventual", "timeout": 0.5}
    assert federation.call(client, lambda api: api.state.put("other", "x" * 200_000, **how)).key == "other"


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1"), ("quorum", "planet:1")])
def test_a_large_write_that_waits_too_long_is_refused_and_a_key_keeps_its_order(federation):
    hub, outcomes = federation.hubs[-1], {}
    slow_down(federation, 0.5)

    async def put(name, key, value, timeout_s):
        try:
            outcomes[name] = await hub.api.state.put(key, value, consistency="linearizable", timeout=timeout_s)
        except MpregError as error:
            outcomes[name] = error

    large = "x" * 200_000
    for arguments in ("aa", "bb", "cc"):
        hub.process.spawn(partial(put, *arguments, large, 30))
    hub.process.spawn(partial(put, "small", "c", "small", 30))
    hub.process.spawn(partial(put, "late", "d", large, 0.5))
    assert federation.wait(lambda: len(outcomes) == 5, 30)
    assert (type(outcomes["late"]), outcomes["late"].definite) == (UnavailableError, True)
    assert "write fewer at once" in outcomes["late"].message
    assert outcomes["c"].index < outcomes["small"].index
    with pytest.raises(NotFoundError):
        federation.call(hub, lambda node: node.state.get("d", consistency="linearizable"))


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:3")])
def test_a_release_without_a_quorum_says_so_within_its_own_timeout(federation):
    client = connected(federation, "holder", federation.hubs[0])
    entry = federation.call(client, lambda api: api.state.put("mine", 1, if_absent=True, ttl=600))
    for hub in federation.hubs[1:]:
        hub.kill()
    with pytest.raises(NoQuorumError):
        federation.call(client, lambda api: api.state.delete("mine", if_version=entry.version), within_s=6)
