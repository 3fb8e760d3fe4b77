"""Locks and leaders between real programs; `tests/sim/test_leases.py` has all that can fail on the way."""

import time
from contextlib import AsyncExitStack
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.keys.hub_keys import HubKeys
from mpreg_client.locks import leases
from mpreg_core.errors import (
    ExistsError,
    InvalidInputError,
    LeaseLostError,
    NoQuorumError,
    RequestTimeoutError,
    UnavailableError,
)
from mpreg_node.security.jwt import LEEWAY_S, Tokens

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_one_program_holds_a_lock_at_a_time_and_each_token_is_larger(node):
    hub, tokens, inside = node("hub", "local", "us"), [], []

    async def work(who):
        for _ in range(3):
            async with who.lock("reports", scope="pool") as lock:
                inside.append(who)
                await anyio.sleep(0.005)
                assert inside == [who]
                inside.clear()
                tokens.append(lock.token)

    async with hub as running, Client(port_of(hub)) as one, Client(port_of(hub)) as two:
        with anyio.fail_after(30):
            async with anyio.create_task_group() as tasks:
                for who in (running, one, two, two):
                    tasks.start_soon(work, who)
        assert (len(tokens), tokens) == (12, sorted(set(tokens)))
        assert await one.state.list("mpreg.locks/") == []


class Silent:
    """The keys of a hub that does not answer."""

    async def take(self, *key_and_value, **how):
        await anyio.sleep_forever()

    get = take


class Surprising:
    """The keys of a client with a bug."""

    async def take(self, key, value, **how):
        return SimpleNamespace(index=1, version="1", value=value)

    async def renew(self, *key_and_index, **how):
        raise ValueError("a surprise")


@pytest.mark.slow_except_first
async def test_a_program_hears_of_it_if_its_lock_cannot_be_renewed_for_whatever_reason():
    with pytest.raises(LeaseLostError), anyio.fail_after(5):
        async with leases.held(leases.Lease(Surprising(), "k", "me", 0.5, "pool"), None):
            await anyio.sleep_forever()


@pytest.mark.slow
async def test_if_no_hub_answers_nobody_says_that_somebody_has_the_lock():
    with pytest.raises(RequestTimeoutError, match="the state of the lock is unknown"), anyio.fail_after(1):
        async with leases.held(leases.Lease(Silent(), "k", "me", 5, "pool"), 0.01):
            pytest.fail("it has no lock")


@pytest.mark.slow
async def test_whoever_does_not_want_to_wait_hears_who_holds_it(node):
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub), name="one") as one, Client(port_of(hub)) as two:
        async with one.lead("cron", scope="pool"):
            with pytest.raises(ExistsError, match="one holds it"):
                async with two.lead("cron", scope="pool", timeout=0.1):
                    pass
            async with two.lock("cron", scope="pool", timeout=5):
                pass
        async with two.lead("cron", scope="pool", timeout=5) as lease:
            assert 4 < lease.left_s <= 4.5


async def test_a_program_can_try_a_lock_without_waiting_for_it(node, monkeypatch):
    monkeypatch.setattr(leases, "WAIT", 100)  # if it waited, it would wait for good
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub), name="one") as one, Client(port_of(hub)) as two:
        async with one.lock("a", scope="pool", timeout=0) as lock:
            assert lock.token
            with pytest.raises(ExistsError, match="one holds it"):
                async with two.lock("a", scope="pool", timeout=0):
                    pass
        async with two.lock("a", scope="pool", timeout=0):
            pass


@pytest.mark.slow
async def test_the_same_task_cannot_take_a_lock_twice(node):
    async with node("hub", "local", "us") as hub:
        async with hub.lock("a", scope="pool"):
            with pytest.raises(InvalidInputError, match="already holds this lock"):
                async with hub.lock("a", scope="pool"):
                    pass
        async with hub.lock("a", scope="pool", timeout=5):
            pass


async def test_a_program_may_wait_longer_than_a_request_may_take(node):
    hub = node("hub", "local", "us")
    async with (
        hub,
        Client(port_of(hub)) as client,
        client.lock("a", scope="pool", timeout=3600) as lock,
        client.semaphore("a", 1, scope="pool", timeout=3600) as place,
    ):
        assert lock.token < place.token


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "says"),
    [
        ({"ttl": "long"}, "expected a time to live in seconds, got 'long'"),
        ({"ttl": 0.1}, "expected a ttl of 1.0 to"),
        ({"timeout": -1}, "expected a timeout over 0"),
        ({"scope": "planet"}, "expected (a scope of )?pool, region, federation"),
    ],
)
async def test_wrong_arguments_of_a_lock_are_told(node, how, says):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for who in (running, client):
            with pytest.raises(InvalidInputError, match=says):
                async with who.lock("a", **{"scope": "pool"} | how):
                    pass


@pytest.mark.slow
async def test_a_lock_is_renewed_while_its_body_runs(node):
    async with node("hub", "local", "us") as hub, hub.lock("a", ttl=1, scope="pool") as lock:
        ends_at = [lock._ends_at]
        while len(ends_at) < 5:  # longer than it would last without renewals
            await until(lambda: lock._ends_at > ends_at[-1])
            ends_at.append(lock._ends_at)
        assert 0.5 < lock.left_s < 1


@pytest.mark.slow
async def test_a_holder_that_loses_its_lock_is_cancelled_and_told(node):
    async with node("hub", "local", "us") as hub:
        with pytest.raises(LeaseLostError):  # noqa: PT012  the body is what is cancelled
            async with hub.lock("a", ttl=1, scope="pool"):
                entry = await hub.state.get("mpreg.locks/a", scope="pool")
                await hub.state.delete(
                    "mpreg.locks/a", scope="pool", if_version=entry.version, consistency="linearizable"
                )
                with anyio.fail_after(5):
                    await anyio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("error", [NoQuorumError("nobody"), UnavailableError("no hub")])
async def test_without_an_answer_to_renewals_a_holder_ends_before_its_time(node, monkeypatch, error):
    async def renew(*args, **kwargs):
        raise error

    async with node("hub", "local", "us") as hub:
        monkeypatch.setattr(hub.keys, "renew", renew)
        begun, left_s = anyio.current_time(), []
        with pytest.raises(LeaseLostError, match=str(error)):  # noqa: PT012  the body is what is cancelled
            async with hub.lock("a", ttl=1, scope="pool") as lease:
                left_s.append(lease.left_s)
                await anyio.sleep_forever()
        assert 0.8 < anyio.current_time() - begun < 5, "a busy machine may be late"
        assert round(left_s[0], 6) <= 0.9, "it ends before others may have the lock"


@pytest.mark.slow
@pytest.mark.parametrize("end", ["expired", "revoked"])
async def test_a_lease_that_ends_with_its_token_says_so(node, tmp_path, end):
    (revoked := tmp_path / "revoked").write_text("\n")
    authentication = {"method": "jwt", "secret_key": (secret := "5f1c9a7e" * 8), "revoked_file": str(revoked)}
    token = Tokens("mpreg", secret=secret).issue(
        "cron", "operator", int(time.time()) - LEEWAY_S, 3 if end == "expired" else 600
    )
    hub = node("hub", "local", "us", security={"authentication": authentication})
    async with hub, Client(port_of(hub), token=token) as client:
        with pytest.raises(LeaseLostError, match=end):  # noqa: PT012  the body is what is cancelled
            async with client.lock("a", ttl=2, scope="pool"):
                revoked.write_text("sub cron" if end == "revoked" else "")
                await anyio.sleep_forever()


@pytest.mark.slow
async def test_errors_of_the_body_come_out_as_they_are_and_free_the_lock(node):
    async with node("hub", "local", "us") as hub:
        with pytest.raises(KeyError):
            async with hub.lock("a", scope="pool"):
                raise KeyError("mine")
        with anyio.move_on_after(0.01):
            async with hub.lock("a", scope="pool"):
                await anyio.sleep_forever()
        async with hub.lock("a", scope="pool", timeout=1):
            pass


@pytest.mark.slow
async def test_a_try_whose_answer_was_lost_gives_the_lock_after_all(node, monkeypatch):
    async with node("hub", "local", "us") as hub:
        take = hub.keys.take

        async def lossy(*args, **kwargs):
            await take(*args, **kwargs)
            monkeypatch.undo()
            raise UnavailableError("the answer is lost", definite=False)

        monkeypatch.setattr(hub.keys, "take", lossy)
        async with hub.lock("a", scope="pool", timeout=5) as lock:
            assert lock.token == (await hub.state.get("mpreg.locks/a", scope="pool")).index


@pytest.mark.slow
@pytest.mark.parametrize("is_done", [False, True])
async def test_a_lock_is_free_at_once_if_the_hub_fails_while_it_is_given_back(node, monkeypatch, is_done):
    async with node("hub", "local", "us") as hub:
        delete = hub.keys.delete

        async def lossy(*args, **kwargs):
            monkeypatch.undo()
            if is_done:
                await delete(*args, **kwargs)
            raise UnavailableError("the connection broke", definite=False)

        async with hub.lock("a", scope="pool"):
            monkeypatch.setattr(hub.keys, "delete", lossy)
        async with hub.lock("a", scope="pool", timeout=0):
            pass


@pytest.mark.slow
async def test_a_lock_that_is_held_longer_than_its_node_runs_keeps_nobody_waiting(node, monkeypatch):
    monkeypatch.setattr(leases, "GIVE_BACK_S", 100)
    has_it, is_over = anyio.Event(), anyio.Event()

    async def hold(hub):
        async with hub.lock("a", scope="pool"):
            has_it.set()
            await is_over.wait()

    with anyio.fail_after(20):
        async with anyio.create_task_group() as tasks:
            async with node("hub", "local", "us") as hub:
                tasks.start_soon(hold, hub)
                await has_it.wait()
            is_over.set()


@pytest.mark.slow
async def test_a_counter_counts_what_all_add(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        assert await client.counter("hits").get() == 0
        assert await client.counter("hits").add() == 1
        assert await running.counter("hits").add(5) == 6
        assert await client.counter("hits").add(-2) == 4
        assert await client.counter("hits").get() == 4
        with pytest.raises(InvalidInputError, match="expected an integer"):
            await client.counter("hits").add("many")
        await client.state.put("name", "ann", consistency="eventual")
        with pytest.raises(InvalidInputError, match="name: expected a value of type int, got 'ann'"):
            await client.counter("name").get()


@pytest.mark.slow
async def test_a_holder_that_is_cancelled_gives_its_lock_back_at_once(node):
    async with (hub := node("hub", "local", "us")), Client(port_of(hub)) as client:
        with anyio.CancelScope() as outer:
            async with client.lock("l", scope="pool", ttl=60):
                outer.cancel()
                await anyio.sleep_forever()
        async with client.lock("l", scope="pool", timeout=0) as lease:
            assert lease.token


@pytest.mark.slow
async def test_a_renewal_that_wakes_up_after_the_lock_was_given_back_does_not_call_it_lost(node):
    async with (hub := node("hub", "local", "us")), Client(port_of(hub)) as client:
        async with client.lock("l", scope="pool") as lease:
            pass
        await lease.keep(anyio.CancelScope())
        assert (lease.is_lost, lease.left_s) == (False, 0)


@pytest.mark.slow
async def test_a_lock_is_given_back_by_a_second_try_if_the_first_one_gets_no_answer(node, monkeypatch):
    monkeypatch.setattr("mpreg_client.locks.leases.GIVE_BACK_TRY_S", 0.5)
    async with (hub := node("hub", "local", "us")), Client(port_of(hub)) as client:
        async with client.lock("l", scope="pool", ttl=60) as lease:
            tries = [lease._keys.delete, lambda *_, **__: anyio.sleep_forever()]
            lease._keys.delete = lambda *args, **how: tries.pop()(*args, **how)
        async with client.lock("l", scope="pool", timeout=0):
            assert not tries


@pytest.mark.slow
async def test_a_waiter_asks_no_more_when_its_time_is_up():
    """An embedded node refuses within the turn of the event loop, so the cancellation of the waiter never came."""
    asked = []

    async def take(*_, wait, **__):
        asked.append(wait)
        assert len(asked) < 100
        await anyio.sleep(wait)
        raise ExistsError("one holds it")

    lease = leases.Lease(SimpleNamespace(take=take), "cron", "two", 15, "pool")
    await lease.take(0.05)
    assert (lease.token, lease.trouble.message) == (0, "one holds it")


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
@pytest.mark.parametrize("closes", [False, True], ids=["goes on", "closes"])
@pytest.mark.parametrize("kind", ["lock", "lead", "semaphore"])
async def test_a_waiter_far_from_its_hub_that_gives_up_as_it_gets_the_lock_frees_it(node, monkeypatch, kind, closes):
    def hold(who):
        return getattr(who, kind)("a", *([1] if kind == "semaphore" else []), ttl=120, scope="pool")

    async def unheard(keys, key, *value, **how):
        entry = await take(keys, key, *value, **how)
        if not key.endswith("/line"):
            waiting.cancel()
            await anyio.sleep_forever()
        return entry

    take = HubKeys.take
    monkeypatch.setattr(HubKeys, "take", unheard)
    monkeypatch.setattr(leases, "GIVE_UP_S", 0.0)  # less than a round trip
    async with (hub := node("hub", "local", "us")) as running, AsyncExitStack() as stack:
        client = await stack.enter_async_context(Client(port_of(hub)))
        with anyio.CancelScope() as waiting:
            async with hold(client):
                pytest.fail("it has given up")
        if closes:
            await stack.aclose()
        with anyio.fail_after(10):
            async with hold(running):
                pass


@pytest.mark.slow
async def test_a_lock_that_is_granted_after_its_waiter_has_looked_is_freed(node, monkeypatch):
    asked = []

    async def delayed(keys, *key_and_value, **how):
        asked.append(partial(running.state.take, *key_and_value, **how))
        waiting.cancel()
        await anyio.sleep_forever()

    monkeypatch.setattr(HubKeys, "take", delayed)
    async with (hub := node("hub", "local", "us")) as running, Client(port_of(hub)) as client:
        with anyio.CancelScope() as waiting:
            await client.lock("a", ttl=120, scope="pool").__aenter__()
        await asked[0]()
        await until(lambda: not running.state.list("mpreg.locks/")[0])


@pytest.mark.slow
async def test_a_release_that_is_refused_for_a_while_goes_on_in_the_background(node, monkeypatch):
    async def refuse(*key, **how):
        monkeypatch.undo()
        raise UnavailableError("too many pending proposals")

    async with node("hub", "local", "us") as hub:
        async with hub.lock("a", ttl=120, scope="pool"):
            monkeypatch.setattr(hub.keys, "delete", refuse)
        await until(lambda: not hub.state.list("mpreg.locks/")[0])


@pytest.mark.slow
async def test_a_try_waits_for_a_pool_that_is_slow_to_decide():
    """A semaphore tries each permit. If a decision took over a second, the hub revoked each grant as unclaimed."""
    asked = []

    async def take(*_, wait, **__):
        asked.append(wait)
        assert len(asked) < 5
        if not wait:
            raise RequestTimeoutError("no answer")
        return SimpleNamespace(index=7)

    lease = leases.Lease(SimpleNamespace(take=take), "cron", "one", 15, "pool")
    await lease.take(0)
    assert (lease.token, asked[0]) == (7, 0)
