"""Semaphores and barriers between real programs."""

from itertools import count

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.keys.hub_keys import HubKeys
from mpreg_client.locks import semaphores
from mpreg_client.locks.barriers import BARRIERS, GATE, Barrier
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    InvalidInputError,
    LeaseLostError,
    NoQuorumError,
    RequestTimeoutError,
)

pytestmark = pytest.mark.anyio
on_one_backend = pytest.mark.parametrize("anyio_backend", ["asyncio"])


@pytest.mark.slow
async def test_as_many_programs_as_there_are_places_are_inside_at_a_time(node):
    hub, inside, most = node("hub", "local", "us"), [], []

    async def work(who):
        for _ in range(2):
            async with who.semaphore("db", 2, scope="pool") as place:
                inside.append(place)
                most.append(len(inside))
                assert place.left_s > 0
                await anyio.sleep(0.05)
                inside.remove(place)

    async with hub as running, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        with anyio.fail_after(40):
            async with anyio.create_task_group() as tasks:
                for who in (running, one, two, two):
                    tasks.start_soon(work, who)
        assert (len(most), max(most)) == (8, 2)
        assert await one.state.list("mpreg.semaphores/") == []


@pytest.mark.slow
@on_one_backend
async def test_whoever_finds_all_places_taken_hears_it_in_time_and_leaves_nothing_behind(node):
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        held = one.semaphore("db", 2, scope="pool"), one.semaphore("db", 2, scope="pool")
        async with held[0], held[1]:
            assert len(await one.state.list("mpreg.semaphores/")) == 2
            with pytest.raises(ExistsError, match=r"^db: all 2 permits of the semaphore are taken"):
                async with two.semaphore("db", 2, scope="pool", timeout=0.3):
                    pass
        async with one.semaphore("db", 1, scope="pool"):
            with pytest.raises(ExistsError, match="the semaphore is taken"):
                async with two.semaphore("db", 1, scope="pool", timeout=0.3):
                    pass


@pytest.mark.slow
@on_one_backend
async def test_a_caller_that_timed_out_in_the_queue_is_not_told_that_all_places_are_taken(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await running.state.put("mpreg.semaphores/db/line", {"holder": "other"}, scope="pool", if_absent=True, ttl=60)
        with pytest.raises(ExistsError, match="timed out in the queue: earlier callers were still being admitted"):
            async with client.semaphore("db", 2, scope="pool", timeout=0.3):
                pass


@pytest.mark.slow
@on_one_backend
async def test_a_task_that_has_all_places_does_not_wait_for_itself(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for who in (running, client):
            async with who.semaphore("db", 2, scope="pool"):
                for _ in range(2):  # a place that was given back does not count
                    async with who.semaphore("db", 2, scope="pool"):
                        with pytest.raises(InvalidInputError, match="already holds all permits of this semaphore"):
                            await who.semaphore("db", 2, scope="pool", timeout=1).__aenter__()


@pytest.mark.slow
@on_one_backend
async def test_an_error_in_the_body_comes_out_as_it_is_and_frees_the_place(node):
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub)) as one:
        with pytest.raises(ZeroDivisionError):
            async with one.semaphore("db", 1, scope="pool"):
                raise ZeroDivisionError
        async with one.semaphore("db", 1, scope="pool", timeout=5):
            pass


@pytest.mark.slow
async def test_programs_wait_for_each_other_again_and_again(node):
    hub, done = node("hub", "local", "us"), []

    async def work(who):
        for turn in range(3):
            done.append((turn, await who.barrier("start", 3, scope="pool").wait(20)))

    async with hub as running, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        async with anyio.create_task_group() as tasks:
            for who in (running, one, two):
                tasks.start_soon(work, who)
        assert sorted(done) == [(turn, place) for turn in range(3) for place in range(3)]
        assert [turn for turn, _ in done] == [0, 0, 0, 1, 1, 1, 2, 2, 2]
        assert [entry.key for entry in await one.state.list(BARRIERS)] == [f"{BARRIERS}start/{GATE}"]


@pytest.mark.slow
@on_one_backend
async def test_a_program_that_gave_up_is_not_counted(node):
    hub, came = node("hub", "local", "us"), []
    async with hub, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        with pytest.raises(RequestTimeoutError, match=r"1 of 2 programs wait at the barrier after 0\.2 s"):
            await one.barrier("start", 2, scope="pool").wait(0.2)

        async def wait():
            came.append(await one.barrier("start", 2, scope="pool").wait(10))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            came.append(await two.barrier("start", 2, scope="pool").wait(10))
        assert sorted(came) == [0, 1]


@pytest.mark.parametrize("number", [0, 1_001, "3", None])
@pytest.mark.parametrize("what", ["semaphore", "barrier"])
def test_a_number_that_means_nothing_is_refused_at_once(what, number):
    with pytest.raises(InvalidInputError, match="expected 1 to 1000"):
        getattr(Client("h:1"), what)("db", number)


@pytest.mark.slow
@on_one_backend
async def test_whoever_is_cut_off_while_it_is_next_waits_again(node, monkeypatch):
    hub, taken = node("hub", "local", "us"), semaphores._take
    tries = []

    async def take(*args):
        tries.append(args)
        if len(tries) == 1:
            raise LeaseLostError("cut off")
        await taken(*args)

    monkeypatch.setattr(semaphores, "_take", take)
    async with hub, Client(port_of(hub)) as one, one.semaphore("db", 1, scope="pool", timeout=9):
        assert len(tries) == 2


def before_permits(monkeypatch, act):
    """Run `act(number of the attempt)` before each attempt of a client to take a permit."""
    take, attempts = HubKeys.take, count(1)

    async def delayed(keys, key, *args, **options):
        if not key.endswith(semaphores.LINE):
            await act(next(attempts))
        return await take(keys, key, *args, **options)

    monkeypatch.setattr(HubKeys, "take", delayed)


@pytest.mark.slow
@on_one_backend
async def test_a_free_permit_is_acquired_from_a_slow_pool(node, monkeypatch):
    hub = node("hub", "local", "us")
    before_permits(monkeypatch, lambda _: anyio.sleep(0.6))
    async with hub, Client(port_of(hub)) as one, one.semaphore("db", 1, scope="pool", timeout=20) as permit:
        assert permit.token


@pytest.mark.slow
@on_one_backend
async def test_a_permit_is_tried_again_if_the_watch_misses_its_holder(node, monkeypatch):
    hub = node("hub", "local", "us")

    async def hold_unseen(attempt):  # gossip may deliver only a key's final state
        if attempt == 1:
            raise ExistsError("another program holds it")

    before_permits(monkeypatch, hold_unseen)
    async with hub, Client(port_of(hub)) as one, one.semaphore("db", 1, scope="pool", timeout=20) as permit:
        assert permit.token


@pytest.mark.slow
@on_one_backend
async def test_a_pool_that_does_not_decide_is_not_reported_as_a_taken_semaphore(node, monkeypatch):
    hub = node("hub", "local", "us")

    async def refuse(_):
        raise NoQuorumError("the pool has no quorum")

    before_permits(monkeypatch, refuse)
    async with hub, Client(port_of(hub)) as one:
        await one.state.put("ready", 1, scope="pool", consistency="linearizable")
        with pytest.raises(NoQuorumError):
            await one.semaphore("db", 1, scope="pool", timeout=2).__aenter__()


@pytest.mark.slow
@on_one_backend
@pytest.mark.parametrize("size", [1, 2, 4])
async def test_another_size_is_refused_until_no_permit_is_held(node, size):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        await running.state.take(f"{semaphores.SEMAPHORES}db/0", {"places": 3}, ttl=60, wait=5, scope="pool")
        async with one.semaphore("db", 3, scope="pool"):
            await running.state.delete(f"{semaphores.SEMAPHORES}db/0", scope="pool")
            for who in (two, running):
                with pytest.raises(ConflictError, match=f"'db' is held with the size 3, got {size}"):
                    await who.semaphore("db", size, scope="pool", timeout=20).__aenter__()
            async with two.semaphore("db/1", size, scope="pool"):
                pass
        async with two.semaphore("db", size, scope="pool", timeout=20):
            pass


@pytest.mark.slow_except_first
@on_one_backend
@pytest.mark.parametrize("sizes", [(3, 1), (1, 3)])
async def test_of_two_sizes_that_wait_in_line_together_one_is_refused(node, sizes):
    hub, outcomes, is_over = node("hub", "local", "us"), [], anyio.Event()

    async def enter(size):
        try:
            async with client.semaphore("db", size, scope="pool"):
                outcomes.append("in")
                await is_over.wait()
        except ConflictError:
            outcomes.append("refused")
            is_over.set()

    async with hub, Client(port_of(hub)) as client, anyio.create_task_group() as tasks:
        for size in sizes:
            tasks.start_soon(enter, size)
    assert sorted(outcomes) == ["in", "refused"]


@on_one_backend
async def test_waiters_that_miss_their_gate_find_their_index_in_a_later_one(node, monkeypatch):
    through, waiters, indexes, is_late = Barrier._through, [], {}, anyio.Event()

    async def slowly(barrier, mine, came):
        waiters.append(mine)
        if len(waiters) == 2:
            await is_late.wait()
        return await through(barrier, mine, came)

    async def wait(number):
        indexes[number] = await hub.barrier("b", 3).wait()

    monkeypatch.setattr(Barrier, "_through", slowly)
    async with node("g", "global", "us") as hub, anyio.create_task_group() as tasks:
        for number in range(9):
            tasks.start_soon(wait, number)
            await until(lambda number=number: len(waiters) > number)
        await until(lambda: len(indexes) == 8)
        is_late.set()
    assert indexes == {number: number % 3 for number in range(9)}
