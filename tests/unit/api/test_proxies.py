"""What `LoadBalancer`, `InstanceSearch` and `Attempt` promise to a third party's proxy."""

import time
from contextlib import asynccontextmanager, closing

import anyio
import pytest
from real_nodes import until

from mpreg_core import Cluster, NoRouteError, OverloadedError, RequestTimeoutError
from mpreg_core.units import ns
from mpreg_node import InstanceSearch, LoadBalancer, NoRoom, RouteWaiter

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def register(node, *names, **more):
    for name in names:
        await node.register(Cluster(id=name, services=["web"], endpoints=[f"http://{name}.test/"], **more))


def metric(node, name):
    return node.counters().get((f"mpreg_service_{name}", (("service", "web"),)), 0)


def in_flight(node):
    return sum(value for (name, _), value in node.counters().items() if name == "mpreg_service_requests_in_flight")


def opened(node, left_s=30, **more):
    search = InstanceSearch(LoadBalancer(node, "proxy"), "web")
    search.open("caller", left_s, **more)
    return search


@pytest.fixture
def far(node):
    """`async with far(**limits)` has a proxy's node, and a hub with one instance."""

    @asynccontextmanager
    async def make(**limits):
        top = node("g", "global", "eu")
        async with top as g, node("r", "regional", "us", top) as r:
            await until(r.ready)
            await register(r, "a", **limits)
            while not await g.discover("web"):
                await anyio.sleep(0.02)
            with anyio.fail_after(30):
                yield g, r

    return make


async def test_begin_ignores_a_limit_and_claim_keeps_it(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a", concurrency=1)
        balancer = LoadBalancer(g, "proxy")
        first, second, claimed = balancer.begin("web"), balancer.begin("web"), balancer.claim("web")
        assert (first.has_slot, second.has_slot, claimed.has_slot) == (True, True, False)
        assert (in_flight(g), metric(g, "demand"), balancer.saturated("web")) == (2, 3, (first.pick.key,))
        verdict, retry_after_s = await claimed.wait("caller", 0, 0.05, may_spill=False)
        assert (verdict, retry_after_s > 0, claimed.has_slot) == ("expired", True, False)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: claimed.wait("caller", 0, 30, may_spill=False))
            await anyio.wait_all_tasks_blocked()
            first.end("ok"), second.end("ok")
        assert (claimed.has_slot, in_flight(g)) == (True, 1)
        claimed.end("ok")
        assert (in_flight(g), metric(g, "demand")) == (0, 0)
        with pytest.raises(NoRouteError):
            balancer.begin("web", (first.pick.key,))


async def test_a_head_frees_a_slot_of_concurrency_but_none_of_streams(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a", concurrency=1, streams=2)
        balancer = LoadBalancer(g, "proxy")
        for expected in (True, True, False):
            attempt = balancer.claim("web")
            assert attempt.has_slot is expected
            attempt.on_head()
        assert in_flight(g) == 2


async def test_a_draining_node_takes_only_retries(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a", "b")
        balancer = LoadBalancer(g, "proxy")
        with balancer.begin("web") as attempt:
            await g.drain()
        assert InstanceSearch(balancer, "web").try_claim() is None
        with pytest.raises(NoRouteError, match="draining"):
            balancer.begin("web")
        with closing(opened(g)) as search, pytest.raises(NoRouteError, match="draining"):
            await search.next()
        assert not balancer.begin("web", (attempt.pick.key,)).is_first


async def test_searches_wait_by_priority_in_the_queue_of_all_requests(node):
    async def wait(priority):
        with closing(opened(g, priority=priority)) as search, await search.next():
            order.append(priority)

    async with node("g", "global", "eu") as g:
        await register(g, "a", streams=1)
        running, order = InstanceSearch(LoadBalancer(g, "proxy"), "web").try_claim(), []
        assert InstanceSearch(LoadBalancer(g, "proxy"), "web").try_claim() is None
        with closing(opened(g, 0.05)) as late:
            refusal = await late.next()
        assert (type(refusal), refusal.is_busy) == (NoRoom, False)
        with pytest.raises(OverloadedError):
            await g.request("web", None, timeout=0.3)
        with closing(opened(g)) as gone, anyio.move_on_after(0.01):
            await gone.next()
        async with anyio.create_task_group() as tasks:
            for priority in (0, 2, 1):
                tasks.start_soon(wait, priority)
            await until(lambda: metric(g, "demand") == 4)
            running.end("ok")
        assert (order, in_flight(g), metric(g, "demand")) == ([2, 1, 0], 0, 0)


async def test_a_search_without_a_route_fails_at_once_and_stays_demand(node):
    async with node("g", "global", "eu") as g:
        with closing(opened(g)) as search:
            for _ in range(2):
                with pytest.raises(NoRouteError, match="no known instance"):
                    await search.next()
                assert metric(g, "demand") == 1
            await register(g, "a", "b")
            first = await search.next()
            first.end("refused")
            assert metric(g, "demand") == 1
            second = await search.next((first.pick.key,))
            assert (first.is_first, second.is_first, second.pick.key != first.pick.key) == (True, False, True)
            second.end("ok")
        assert metric(g, "demand") == 0


async def test_an_attempt_outlasts_the_time_for_its_wait(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a", "b")
        with closing(opened(g, 0.01)) as search:
            attempt = await search.next()
            with pytest.raises(RequestTimeoutError):
                await g.request("none", None, timeout=0.05, wait_for_ready=True)
            assert in_flight(g) == 1
            attempt.end("refused")
            with await search.next((attempt.pick.key,)) as other:
                assert other.has_slot


async def test_a_proxy_keeps_its_own_limit_for_an_instance_of_another_hub(far):
    async with far(concurrency=1) as (g, r):
        balancer = LoadBalancer(g, "proxy")
        running = balancer.claim("web")
        (pick,) = LoadBalancer(r, "proxy").continue_picks(running.pick.route, 1)
        assert (running.has_slot, pick.concurrency, pick.needs_lease) == (False, 1, False)
        running.claim_remote("web", pick.key, 1)
        assert running.has_slot
        with closing(opened(g)) as search:
            attempt = await search.next()
            attempt.claim_remote("web", pick.key, 1)
            assert not attempt.has_slot
            search.defer(attempt, pick.key)
            attempt = await search.next()
            assert (attempt.has_slot, search.has_deferred, balancer.saturated("web")) == (False, True, (pick.key,))
            search.on_refusal(attempt, None)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(end_soon, running)
                attempt = await search.next()
            assert (attempt.has_slot, search.instance, attempt.pick.to) == (True, pick.key, "r")
            attempt.end("ok")


async def end_soon(attempt):
    await anyio.wait_all_tasks_blocked()
    attempt.end("ok")


async def test_a_lease_holds_a_slot_until_it_ends(far):
    async with far(streams=1) as (g, r):
        at_hub = LoadBalancer(r, "proxy")
        with closing(opened(g, 0.5)) as search:
            attempt = await search.next()
            with closing(InstanceSearch.continued(at_hub, search.route)) as continued:
                granted = await continued.next()
                lease = granted.lease("g")
            assert (granted.pick.needs_lease, in_flight(r), metric(r, "demand")) == (True, 1, 0)
            assert not r.remaining().requests
            with closing(InstanceSearch.continued(at_hub, search.route)) as continued:
                refusal = await continued.next()
            search.on_refusal(attempt, refusal)
            assert isinstance(await search.next(), NoRoom)
        at_hub.renew("other", (), (lease,))
        at_hub.renew("g", (lease,), ())
        assert in_flight(r) == 1
        at_hub.renew("g", (), (lease,))
        assert in_flight(r) == 0


async def test_reports_reach_the_gauge_and_the_breakers_of_a_hub(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a", "b")
        balancer = LoadBalancer(g, "proxy")
        with balancer.begin("web") as attempt:
            key, endpoint = attempt.pick.key, attempt.pick.endpoint
        assert (balancer.endpoint_of("web", key), balancer.endpoint_of("web", "none")) == (endpoint, "")
        for streams in (3, 0):
            balancer.record_streams("other", [("web", key, streams, 0)])
            assert in_flight(g) == streams
        balancer.record("other", [("web", key, "refused", "no", 1, True)] * 3)
        assert key not in {balancer.begin("web").pick.key for _ in range(10)}
        balancer.count([("web", "timeout", 1, "", "")])
        assert g.counters()["mpreg_requests_total", (("outcome", "timeout"),)] == 1
        assert not all(balancer.may_retry("web") for _ in range(200))


async def test_an_instance_that_refuses_as_overloaded_is_avoided_but_not_ejected(node):
    async with node("g", "global", "eu") as g:
        await register(g, "a")
        balancer = LoadBalancer(g, "proxy")
        running, refused = balancer.claim("web"), balancer.claim("web")
        refused.end_overloaded()
        assert (in_flight(g), balancer.saturated("web")) == (1, (running.pick.key,))
        for _ in range(30):
            balancer.begin("web").end_overloaded()
        assert not balancer.begin("web").pick.is_last_resort


async def test_a_pick_by_tags_finds_the_instance_of_another_hub_once_it_is_prepared(far):
    async with far(tags={"gpu": "a100"}) as (g, r):
        await register(r, "b", tags={"gpu": "t4"})
        balancer, at_hub = LoadBalancer(g, "proxy"), LoadBalancer(r, "proxy")
        await balancer.prepare("web", tags={"gpu": "a100"})
        with balancer.claim("web", tags={"gpu": "a100"}) as attempt:
            await at_hub.prepare_picks(attempt.pick.route)
            assert {it.endpoint for it in at_hub.continue_picks(attempt.pick.route, 4)} == {"http://a.test/"}


async def test_a_route_waiter_holds_only_fresh_requests_for_a_service_that_has_responded(node):
    async with node("g", "global", "eu") as g:
        waiter, now_ns = RouteWaiter(g), time.monotonic_ns()
        hour_ago_ns = now_ns - ns(3600)
        waiter.on_response("web", now_ns)
        waiter.on_response("old", hour_ago_ns)
        waiter.sweep()
        held = [await waiter.wait(name, time.monotonic_ns()) for name in ("web", "old", "other")]
        assert (held, await waiter.wait("web", hour_ago_ns)) == ([True, False, False], False)
