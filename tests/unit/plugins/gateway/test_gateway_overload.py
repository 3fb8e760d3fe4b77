"""The gateway holds an instance's limit, sends the surplus elsewhere, and keeps deadlines."""

import anyio
import pytest
from http_peers import response
from real_nodes import until

from mpreg_core import OverloadedError
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_gateway import server
from mpreg_gateway.client_timeouts import FORGET_NS, ClientTimeouts
from mpreg_recorder.recording import read
from mpreg_recorder.replay import Replay
from mpreg_recorder.serialization import freeze, thaw

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])


async def blocked(it, **more):
    """Return an application of the service `slow` that responds once its `release` is set."""
    app = await it.application("slow-1", it.hub, "slow", **more)
    app.release = anyio.Event()

    async def handle(peer, request):
        await app.release.wait()
        await peer.send(response())

    app.handle = handle
    return app


def shed_at(node):
    return node.api._driver.core.itself.requests.locator.planner.breakers.overload.services["slow"].totals


async def send(it, target="/"):
    api, client = it.gateway.api.feature("gateway"), await it.client()
    before = api.in_flight
    await client.send(f"GET {target} HTTP/1.1\r\nHost: slow.service.mpreg\r\n\r\n".encode())
    await until(lambda: api.in_flight > before)
    return client


@pytest.mark.slow
@PATHS
async def test_a_request_waits_for_a_slot_until_its_deadline_or_its_disconnect(site, path):
    async with site(path) as it:
        app = await blocked(it, concurrency=1)
        first, gone, patient = [await send(it, target) for target in ("/first", "/gone", "/patient")]
        await gone.stream.aclose()
        got = await it.ask("slow", fields="X-Mpreg-Timeout-Ms: 300\r\n")
        assert (got.status, got.values("x-mpreg-error"), got.values("retry-after")) == (503, ["overloaded"], ["1"])
        assert shed_at(it.gateway) == {"refused": 1}
        if path == "own":
            with pytest.raises(OverloadedError):
                await it.hub.api.request("slow", None, timeout=0.5)
        for each in it.nodes.values():  # the recorder may take its snapshot at any time
            core = each.api._driver.core.itself
            assert len(thaw(freeze(core)).requests) == len(core.requests)
        app.release.set()
        assert [(await each.read()).status for each in (first, patient)] == [200, 200]
        assert [each.head.target for each in app.requests] == [b"/first", b"/patient"]
        recording = read([line async for line in it.gateway.api.feature("recorder").recording()])
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        assert replay.differs_ns is None


@pytest.mark.slow
@pytest.mark.parametrize("is_at_hub", [True, False])
async def test_the_surplus_goes_to_another_region(site, is_at_hub):
    async with site() as it:
        it.hub = await it.node("g", "global", "eu", gateway={} if is_at_hub else None)
        if not is_at_hub:
            await it.node("eu", "regional", "eu", above=it.hub, gateway={})
        app = await blocked(it, concurrency=1)
        await it.application("far", await it.node("us", "regional", "us", above=it.hub), "slow")
        await send(it)
        await until(lambda: app.requests)
        assert (await it.ask("slow", "POST", body=b"once")).body == b"far"
        await until(lambda: shed_at(it.gateway) == {"cross_region": 1})
        assert len(app.requests) == 1


@pytest.mark.slow
async def test_a_streamed_response_holds_no_slot_of_concurrency(site):
    async def stream(peer, request):
        await peer.send(b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n")

    async with site("own") as it:
        (await blocked(it, concurrency=1)).handle = stream
        assert [(await (await send(it)).head()).status for _ in range(3)] == [200] * 3


@pytest.mark.slow
@pytest.mark.parametrize(("path", "status"), [("own", 429), ("hubs", 503)])
async def test_a_refusal_is_relayed_and_diverts_later_requests_without_an_ejection(site, path, status):
    async def refuse(peer, request):
        await peer.send(response(status, fields="Retry-After: 7\r\n"))

    async with site(path) as it:
        await it.application("web-2", it.hub)
        it.app.handle, client, statuses = refuse, await it.client(), []
        while len(it.app.requests) < 15:
            statuses.append((await client.ask()).status)
        assert statuses.count(status) == 15 < len(statuses) / 3
        assert not any(count for (name, _), count in it.hub.api.counters().items() if "ejections" in name)


@pytest.mark.slow
@PATHS
async def test_a_stated_timeout_is_kept_and_passed_on(site, path):
    async with site(path) as it:
        await blocked(it)
        for text, status in {"5000": 200, "999999": 200, "0": 504, "-1": 400, "soon": 400}.items():
            assert (await it.ask(fields=f"X-Mpreg-Timeout-Ms: {text}\r\n")).status == status
        (short,), (long,) = (each.values("x-mpreg-timeout-ms") for each in it.app.requests)
        assert 0 < int(short) < 5_000 < int(long) < 60_000
        assert (await it.ask("slow", fields="X-Mpreg-Timeout-Ms: 100\r\n")).status == 504


@pytest.mark.slow
async def test_clients_that_disconnect_shorten_the_queue(site):
    async with site("own") as it:
        await blocked(it, concurrency=1)
        _, *waiting = [await send(it) for _ in range(4)]
        await it.ask("slow", fields="X-Mpreg-Timeout-Ms: 200\r\n")
        for client in waiting:
            await client.stream.aclose()
        await until(lambda: it.gateway.api.feature("gateway").in_flight == 1)
        with anyio.fail_after(20):
            assert (await it.ask("slow")).status == 503


def test_an_estimate_spares_other_callers_and_ends():
    timeouts = ClientTimeouts()
    for _ in range(3):
        assert timeouts.timeout_ns("web", "a") == NEVER_NS
        timeouts.on_disconnect("web", "a", NS_PER_S, 0)
    assert [timeouts.timeout_ns("web", it) for it in "ab"] == [NS_PER_S, NEVER_NS]
    timeouts.sweep(FORGET_NS)
    assert timeouts.timeout_ns("web", "a") == NEVER_NS


def test_a_program_that_exits_with_requests_in_flight_has_no_timeout():
    timeouts = ClientTimeouts()
    for exit_s in (0, 2, 4):
        for number, waited_ms in enumerate((300, 310, 290, 120, 450, 80)):
            timeouts.on_disconnect("web", "a", waited_ms * NS_PER_MS, exit_s * NS_PER_S + number * NS_PER_MS)
        assert timeouts.timeout_ns("web", "a") == NEVER_NS


def test_exits_do_not_keep_an_estimate():
    timeouts = ClientTimeouts()
    for _ in range(3):
        timeouts.on_disconnect("web", "a", NS_PER_S, 0)
    for exit_s in (2, 4):
        for waited_ms in (140, 150, 20):
            timeouts.on_disconnect("web", "a", waited_ms * NS_PER_MS, exit_s * NS_PER_S)
        assert timeouts.timeout_ns("web", "a") == NS_PER_S
    timeouts.sweep(FORGET_NS)
    assert timeouts.timeout_ns("web", "a") == NEVER_NS


def test_the_different_timeouts_of_one_caller_count_if_they_go_on():
    timeouts = ClientTimeouts()
    for number in range(60):
        timeouts.on_disconnect("web", "a", (1, 1, 5)[number % 3] * NS_PER_S, number * 10 * NS_PER_MS)
    assert timeouts.timeout_ns("web", "a") == NS_PER_S


def test_its_own_refusals_do_not_keep_an_estimate_for_ever():
    timeouts = ClientTimeouts()
    for _ in range(3):
        timeouts.on_disconnect("web", "a", NS_PER_S, 0)
    for second in range(20):
        timeouts.on_refusal("web", second * NS_PER_S)
        timeouts.sweep(second * NS_PER_S)
        assert timeouts.timeout_ns("web", "a") == (NS_PER_S if second < 14 else NEVER_NS)


@pytest.mark.slow
async def test_a_hung_service_leaves_connections_for_others(site, monkeypatch):
    monkeypatch.setattr(server, "connections_max", lambda at_most: 18)
    async with site("own") as it:
        await blocked(it)
        for _ in range(16):
            await send(it)
        assert [(await it.ask(service)).status for service in ("slow", "web")] == [503, 200]
