"""A response is in flight until it ends, and then has an outcome. Headers select its instance."""

import anyio
import pytest
from http_peers import connected
from real_nodes import until
from swarm.slots import gauge, miscounts

from mpreg_core import ProxyOptions, RequestDone

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

BEGUN = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"
PATHS = pytest.mark.parametrize("path", ["own", "hubs"])


async def begin(it, service):
    client = await it.client()
    await client.send(f"GET / HTTP/1.1\r\nHost: {service}.service.mpreg\r\n\r\n".encode())
    assert (await client.head()).status == 200
    return client


@PATHS
async def test_a_response_holds_its_place_until_its_client_leaves(site, path):
    async with site(path) as it:
        (await it.application("feed-1", it.hub, "feed", streams=2)).handle = lambda peer, _: peer.send(BEGUN)
        first, _ = await begin(it, "feed"), await begin(it, "feed")
        await until(lambda: gauge(it.hub.api, "feed") == 2)
        assert (await it.ask("feed", fields="X-Mpreg-Timeout-Ms: 200\r\n")).values("x-mpreg-error") == ["overloaded"]
        await first.stream.aclose()
        await until(lambda: gauge(it.hub.api, "feed") == 1)
        await begin(it, "feed")
        assert not miscounts(it.gateway.api)


@PATHS
async def test_a_response_that_breaks_off_counts_against_its_instance_and_service(site, path):
    async def breaks(peer, request):
        await peer.send(BEGUN)
        await peer.stream.aclose()

    async with site(path) as it, it.gateway.api.events(RequestDone) as events:
        await it.application("web-2", it.hub)
        it.app.handle = breaks
        while not it.ejections():
            client = await begin(it, "web")
            await until(lambda: not it.gateway.api.feature("gateway").in_flight)
            await client.stream.aclose()
        seen = set()
        while not seen >= {("web", "ok"), ("web", "unavailable")}:
            done = (await anext(events)).event
            seen.add((done.service, done.outcome))


async def stall(it, begun, responses):
    """Have `web-1` send only the beginning of so many responses. Its clients leave after a while."""

    async def wait_and_leave():
        async with connected(it.port) as client:
            with anyio.move_on_after(0.7):
                await client.ask()

    async def hang(peer, request):
        stalled.append(request)
        await peer.send(b"HTTP/1.1 200 X\r\n" + begun)

    await it.application("web-2", it.hub)
    it.app.handle, stalled = hang, []
    while not it.ejections() and len(stalled) < responses:
        async with anyio.create_task_group() as tasks:
            for _ in range(8):
                tasks.start_soon(wait_and_leave)
        await until(lambda: not it.gateway.api.feature("gateway").in_flight)


@PATHS
@pytest.mark.parametrize("begun", [b"Content-Length: 9\r\n\r\n", b"Content-Length: 9\r\n\r\nhalf"])
async def test_an_application_that_hangs_after_its_head_is_ejected(site, path, begun):
    async with site(path) as it:
        await stall(it, begun, responses=30)
        (service,) = await it.hub.api.services("web")
        assert [each.id for each in service.instances if each.breaker != "closed"] == ["web-1"]


@pytest.mark.parametrize(
    "begun",
    [
        b"Content-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"Content-Type: application/x-ndjson\r\n\r\n",
        b"Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n",
    ],
)
async def test_a_quiet_event_stream_ejects_nobody(site, begun):
    async with site("own") as it:
        await stall(it, begun, responses=12)
        assert not it.ejections()


@PATHS
@pytest.mark.parametrize(
    ("begun", "pause_s", "is_ejected"),
    [
        (b"Transfer-Encoding: chunked\r\n\r\n", 0.4, True),
        (b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n", 0.4, True),
        (b"Transfer-Encoding: chunked\r\n\r\n", 30, False),
        (b"Content-Type: text/event-stream; charset=utf-8\r\n\r\n", 0.4, False),
    ],
)
async def test_a_body_without_a_length_may_pause_as_long_as_its_instance_says(site, path, begun, pause_s, is_ejected):
    async with site(path, proxy=ProxyOptions(response_timeout=pause_s)) as it:
        await stall(it, begun, responses=30 if is_ejected else 12)
        assert bool(it.ejections()) == is_ejected


async def test_a_client_that_stops_reading_a_download_ejects_nobody(site):
    async def download(peer, request):
        await peer.send(b"HTTP/1.1 200 X\r\nContent-Length: 1000000000\r\n\r\n")
        while True:
            await peer.send(bytes(1_000_000))

    async with site("own") as it, it.gateway.api.events(RequestDone) as events:
        it.app.handle = download
        client = await begin(it, "web")
        await anyio.sleep(1.5)
        await client.stream.aclose()
        while (done := (await anext(events)).event).service != "web":
            pass
        assert done.outcome == "ok"


@PATHS
async def test_headers_give_a_key_and_tags(site, path):
    async def served_by(*fields):
        return {(await it.ask(fields=f"{each}\r\n")).body for each in fields}

    async with site(path) as it:
        await it.application("web-2", it.hub, tags={"version": "2,b"})
        assert await served_by(*["X-Mpreg-Tags: version = 2%2Cb"] * 6) == {b"web-2"}
        assert len(await served_by(*["X-Mpreg-Key: user-7"] * 6)) == 1
        assert len(await served_by(*(f"X-Mpreg-Key: user-{number}" for number in range(20)))) == 2
        for tags, status in {"version=3": 503, "version": 400, "a=1, a=2": 400, f"a={'x' * 200}": 400}.items():
            assert (await it.ask(fields=f"X-Mpreg-Tags: {tags}\r\n")).status == status
