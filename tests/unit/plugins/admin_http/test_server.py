"""The server over real sockets, on each event loop: it starts, serves and ends with its task."""

import json
import logging
import socket
import sys
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, nullcontext, suppress
from importlib.metadata import requires

import anyio
import httpx2
import msgspec
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream
from hypercorn.utils import ClientDisconnectedError
from packaging.requirements import Requirement
from real_nodes import anyio_backend  # noqa: F401  # a fixture

from mpreg_admin_http import bounds
from mpreg_admin_http.asgi.call import HTTP_BODY_BYTES_MAX
from mpreg_admin_http.asgi.exposure import allowed_hosts
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.plugin import SPEC
from mpreg_admin_http.server.protocol import LogThrottle
from mpreg_admin_http.server.server import bind
from mpreg_admin_http.server.trio_server import _request_log
from mpreg_core import (
    ConfigError,
    Endpoint,
    NodeStateChanged,
    OverloadedError,
    ServicePlan,
    StateChanged,
    TransportError,
)
from mpreg_node import EventRing

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_clock")]

BACKENDS = ("asyncio", "trio")
STREAMS = ["/api/events", "/api/state/k/watch", "/api/services/watch", "/api/messages/stream?pattern=%23"]


def client_of(endpoint, **options):
    return httpx2.AsyncClient(base_url=f"http://{endpoint}", trust_env=False, timeout=10, **options)


async def refusal(service, node, **place):
    """The error that keeps the service from starting."""
    try:
        async with service(node, **place):
            pytest.fail("it started")
    except* (ConfigError, TransportError) as caught:
        error = caught
    while isinstance(error, BaseExceptionGroup):
        (error,) = error.exceptions
    return error


def is_free(endpoint):
    with socket.socket() as sock:
        return sock.connect_ex((endpoint.host, endpoint.port)) != 0


class Lines:
    """A stream of events, read line by line. HTTP/1.0, so that what comes is the events alone."""

    def __init__(self, stream):
        self._stream = BufferedByteReceiveStream(stream)

    async def line(self):
        return (await self._stream.receive_until(b"\n", 100_000)).decode()

    async def rest(self):
        found = []
        try:
            while True:
                found.append(await self.line())
        except anyio.IncompleteRead:
            return found

    async def event(self):
        """The fields of the next event; comments are passed over."""
        fields = {}
        while True:
            line = await self.line()
            if not line and fields:
                return fields
            if line and not line.startswith(":"):
                name, _, value = line.partition(": ")
                fields[name] = value


@asynccontextmanager
async def streaming(endpoint, path, last_event_id=""):
    async with await anyio.connect_tcp(*endpoint) as stream:
        resume = f"last-event-id: {last_event_id}\r\n" if last_event_id else ""
        await stream.send(f"GET {path} HTTP/1.0\r\nhost: localhost\r\n{resume}\r\n".encode())
        lines = Lines(stream)
        assert " 200 " in await lines.line()
        while await lines.line() != "\r":
            pass
        assert await lines.line() == ": open"
        yield lines


@pytest.mark.slow
async def test_it_serves_the_api_and_the_metrics_page(node, service):
    async with service(node) as running, client_of(running.http) as client, client_of(running.metrics) as scraper:
        assert (await client.get("/api/status")).json()["node"]["id"] == "a"
        assert (await client.put("/api/state/x", json={"value": 1})).json()["revision"] == 1
        assert "mpreg_build_info" in (await scraper.get("/metrics")).text


@pytest.mark.slow
async def test_the_loggers_of_a_program_with_its_own_uvicorn_stay_as_they_are(node, service, caplog):
    loggers = [logging.getLogger(f"uvicorn.{name}") for name in ("access", "error", "asgi")]
    handler = logging.NullHandler()
    loggers[0].addHandler(handler)
    before = [(each.level, each.propagate, list(each.handlers)) for each in loggers]
    try:
        with caplog.at_level(logging.INFO):
            async with service(node) as running, client_of(running.http) as client:
                assert [(each.level, each.propagate, each.handlers) for each in loggers] == before
                await client.get("/livez")
                loggers[1].info("the program's own server says something")
    finally:
        loggers[0].removeHandler(handler)
    said = [each.getMessage() for each in caplog.records if each.name.startswith("uvicorn")]
    assert said == ["the program's own server says something"]


@pytest.mark.slow
async def test_both_ports_are_free_again_within_a_second_of_its_cancellation(node, service, monkeypatch):
    monkeypatch.setattr(bounds, "STOP_S", 30)  # idle connections hold up nothing
    async with service(node) as running, client_of(running.http) as client, client_of(running.metrics) as scraper:
        await client.get("/livez")
        await scraper.get("/metrics")
        assert await running.stop() < 1
        assert is_free(running.http)
        assert is_free(running.metrics)
        assert node.watchers("events") == 0


@pytest.mark.slow
@pytest.mark.parametrize("path", STREAMS)
async def test_an_open_stream_ends_with_drain_when_the_service_stops(node, service, path):
    async with service(node) as running, streaming(running.http, path) as stream:
        assert await running.stop() < 1
        assert (await stream.rest())[-3:] == ["event: drain", "data: {}", ""]


@pytest.mark.slow
async def test_a_stream_whose_client_does_not_read_cannot_hold_up_the_end(node, service):
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
        async with service(node) as running:
            await anyio.to_thread.run_sync(client.connect, tuple(running.http))
            client.sendall(b"GET /api/messages/stream?pattern=x HTTP/1.1\r\nhost: localhost\r\n\r\n")
            with anyio.fail_after(5):
                while not node.watchers("messages"):
                    await anyio.lowlevel.checkpoint()
            for _ in range(100):
                await node.publish("x", "y" * 100_000)
            await anyio.wait_all_tasks_blocked()
            assert await running.stop() < 1.5


@pytest.mark.slow
async def test_a_request_that_does_not_end_is_answered_503_when_the_service_stops(node, service):
    node.hangs = True
    async with service(node) as running, client_of(running.http) as client:
        answers = []

        async def ask():
            answers.append(await client.post("/api/requests", json={"service": "s"}))

        async with anyio.create_task_group() as group:
            group.start_soon(ask)
            with anyio.fail_after(5):
                while not node.asked:
                    await anyio.lowlevel.checkpoint()
            assert await running.stop() < 1
        assert answers[0].status_code == 503
        assert answers[0].json()["error"] | {"code": "unavailable", "definite": False} == answers[0].json()["error"]


@pytest.mark.slow
async def test_a_connection_with_half_a_request_cannot_hold_up_the_end(node, service):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        await stream.send(b"POST /api/requests HTTP/1.1\r\nhost: local")
        await anyio.wait_all_tasks_blocked()
        assert await running.stop() < 1.5
        assert is_free(running.http)


@pytest.mark.parametrize("taken", ["http", "metrics"])
async def test_a_port_in_use_is_told_before_it_starts_and_leaves_nothing_open(node, service, taken, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        error = await refusal(service, node, ports={taken: port})
    assert isinstance(error, TransportError)
    assert f"127.0.0.1:{port}" in error.message
    assert "address already in use" in error.message
    assert error.where == {"http": "network.listen_port", "metrics": "monitoring.metrics_port"}[taken]


async def test_a_host_that_is_not_ours_is_told_before_it_starts(node, service):
    error = await refusal(service, node, host="192.0.2.1", insecure=True)
    assert isinstance(error, TransportError)
    assert "192.0.2.1" in error.message


@pytest.mark.slow
@pytest.mark.parametrize(
    "told", [{"insecure": True}, {"security": {"authentication": {"method": "none"}}}], ids=["option", "no method"]
)
async def test_it_refuses_an_open_address_unless_told_otherwise(node, service, told):
    error = await refusal(service, node, host="0.0.0.0")
    assert isinstance(error, ConfigError)
    assert "configure security.authentication, or set its method to none" in error.message
    async with (
        service(node, host="0.0.0.0", **told) as running,
        client_of(Endpoint("127.0.0.1", running.http.port)) as client,
    ):
        assert (await client.get("/livez", headers={"host": "node-7.example"})).status_code == 200


EVERYWHERE, HERE, NAMED = Endpoint("0.0.0.0", 8080), Endpoint("127.0.0.1", 8080), Endpoint("node-7.example", 8080)


@pytest.mark.parametrize(
    ("http", "metrics", "told", "refused"),
    [
        (HERE, HERE, {}, ""),
        (EVERYWHERE, HERE, {}, "network.listen_port"),
        (HERE, EVERYWHERE, {}, "monitoring.metrics_port"),
        (None, EVERYWHERE, {}, "monitoring.metrics_port"),
        (NAMED, None, {}, ""),  # its address tells, once it is bound
        (EVERYWHERE, None, {"authenticated": True}, ""),
        (EVERYWHERE, None, {"insecure": True}, ""),
        (EVERYWHERE, None, {"config": {"security": {"authentication": {"method": "none"}}}}, ""),
        (EVERYWHERE, None, {"config": {"security": {"authentication": {"method": "jwt"}}}}, "network.listen_port"),
        (EVERYWHERE, None, {"config": {"security": None}}, "network.listen_port"),
    ],
)
def test_a_configuration_that_opens_the_node_to_strangers_is_refused_before_it_runs(http, metrics, told, refused):
    told = {"config": {}, "authenticated": False, "insecure": False} | told
    options = AdminHttpOptions(insecure=told.pop("insecure"))
    plan = ServicePlan(http=http, metrics=metrics, backend="asyncio", **told)
    with pytest.raises(ConfigError) if refused else nullcontext() as caught:
        SPEC.check(plan, options)
    assert not refused or caught.value.where == refused


def test_the_plan_of_a_service_has_a_json_schema():
    assert "backend" in msgspec.json.schema(ServicePlan)["$defs"]["ServicePlan"]["properties"]


def test_a_backend_whose_server_is_not_installed_is_refused_before_it_runs(monkeypatch):
    monkeypatch.setitem(sys.modules, "mpreg_admin_http.server.trio_server", None)
    place = Endpoint("127.0.0.1", 8080)
    plans = [ServicePlan(http=place, metrics=place, backend=name, config={}, authenticated=False) for name in BACKENDS]
    SPEC.check(plans[0], AdminHttpOptions())
    with pytest.raises(ConfigError, match="the trio backend needs hypercorn") as refused:
        SPEC.check(plans[1], AdminHttpOptions())
    advised = Requirement(refused.value.message.split("'")[1])
    (declared,) = (each for each in map(Requirement, requires("mpreg-admin-http")) if each.name == "hypercorn")
    assert (advised.name, advised.extras, advised.specifier) == (declared.name, declared.extras, declared.specifier)


def test_on_trio_a_client_that_leaves_a_stream_is_no_error_of_the_log(caplog):
    for cause in (ClientDisconnectedError(), ValueError("a bug")):
        _request_log.error("it failed", exc_info=ExceptionGroup("of a stream's tasks", [cause]))
    assert [str(each.exc_info[1].exceptions[0]) for each in caplog.records] == ["a bug"]


def test_on_loopback_only_local_names_are_served_and_elsewhere_any():
    assert allowed_hosts(Endpoint("192.0.2.1", 80), "node-7") is None
    assert allowed_hosts(Endpoint("127.0.0.2", 80), "Node-7") == {
        "localhost",
        "127.0.0.1",
        "[::1]",
        "127.0.0.2",
        "node-7",
    }
    assert allowed_hosts(Endpoint("::1", 80), "::1") >= {"[::1]"}


@pytest.mark.slow
@pytest.mark.parametrize("host", ["localhost", "::1"])
async def test_it_listens_on_a_name_and_on_ipv6(node, service, host):
    if host == "::1" and not socket.has_ipv6:
        pytest.skip("no IPv6 here")
    async with service(node, host=host) as running, client_of(running.http) as client:
        assert (await client.get("/livez")).status_code == 200


@pytest.mark.slow
async def test_names_that_point_here_are_not_enough_on_either_port(node, service):
    async with service(node) as running:
        for endpoint in (running.http, running.metrics):
            async with client_of(endpoint) as client:
                answer = await client.get("/metrics", headers={"host": f"rebound.example:{endpoint.port}"})
                assert answer.status_code == 421


@pytest.mark.slow
async def test_a_node_is_called_by_its_id_too_because_hosts_often_have_the_names_of_their_nodes(node, service):
    async with service(node) as running, client_of(running.http) as client:
        answer = await client.get("/api/status", headers={"host": f"{node.status().node.id.upper()}:8080"})
        assert answer.status_code == 200


@pytest.mark.slow
async def test_a_body_over_the_limit_is_413_on_the_wire(node, service):
    async with service(node) as running, client_of(running.http) as client:
        answer = await client.post("/api/requests", content=b" " * (HTTP_BODY_BYTES_MAX + 1))
        assert answer.status_code == 413
        assert (await client.get("/livez")).status_code == 200


@pytest.mark.slow_except_first
async def test_a_body_that_does_not_come_is_given_up(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.call.BODY_S_MAX", 0.05)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        await stream.send(b"POST /api/requests HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n{")
        answer = b""
        with anyio.fail_after(10):
            while b"body_timeout" not in answer:
                answer += await stream.receive()
    assert answer.startswith(b"HTTP/1.1 408 ")
    assert b"connection: close" in answer.lower()


@pytest.mark.slow
async def test_garbage_on_the_port_is_refused_and_harms_nobody(node, service):
    async with service(node) as running, client_of(running.http) as client:
        for garbage in (
            b"\x16\x03\x01\x02\x00\x01\x00",
            b"GET\r\n\r\n",
            b"\x00" * 1000,
            b"GET / HTTP/1.1\r\n" + b"a" * 40_000,
        ):
            async with await anyio.connect_tcp(*running.http) as stream:
                await stream.send(garbage)
                await stream.send_eof()
                with anyio.fail_after(5):
                    try:
                        while await stream.receive():
                            pass
                    except anyio.EndOfStream, anyio.BrokenResourceError:
                        pass
        assert (await client.get("/livez")).status_code == 200


@pytest.mark.slow
async def test_broken_requests_do_not_fill_the_log(node, service, monkeypatch, caplog, anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("hypercorn does not log them")
    monkeypatch.setattr("mpreg_admin_http.server.protocol.LOG_THROTTLE.logged_at", {})
    async with service(node) as running:
        for _ in range(5):
            async with await anyio.connect_tcp(*running.http) as stream:
                await stream.send(b"GET\r\n\r\n")
                assert b" 400 " in await stream.receive()
    assert [line.event for line in caplog.records if "Invalid HTTP request" in line.message] == ["HttpBroke"]


@pytest.mark.slow
async def test_an_error_that_only_the_server_sees_has_an_event(node, service, monkeypatch, caplog, anyio_backend_name):
    monkeypatch.setattr("mpreg_admin_http.asgi.browser.Sites.refusal", lambda *_: 1 // 0)
    async with service(node) as running, client_of(running.http) as client:
        assert (await client.get("/api/status")).status_code == 500
    assert [line.event for line in caplog.records if line.exc_info] == ["HttpBroke"]


@pytest.mark.slow
async def test_junk_after_a_request_leaves_no_traceback_in_the_log(node, service, caplog, anyio_backend_name):
    async with service(node) as running:
        for _ in range(50):
            async with await anyio.connect_tcp(*running.http) as stream:
                await stream.send(b"GET /livez HTTP/1.0\r\nhost: localhost\r\n\r\n")
                assert b" 200 " in await stream.receive()
                with suppress(anyio.BrokenResourceError):
                    await stream.send(b"junk\r\n\r\n")
    assert not [line for line in caplog.records if line.exc_info]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("path", "status"), [(b"/livez", b" 200 "), (b"/api/status", b" 421 ")])
async def test_only_a_health_check_needs_no_host(node, service, anyio_backend_name, path, status):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        await stream.send(b"GET %b HTTP/1.0\r\n\r\n" % path)
        assert status in await stream.receive()


def test_a_warning_is_logged_again_after_a_minute_and_an_exception_always():
    throttle, passed = LogThrottle(), []
    for level, second in [("WARNING", 0), ("WARNING", 59), ("WARNING", 60), ("ERROR", 61), ("ERROR", 61)]:
        record = logging.makeLogRecord({"msg": "m", "levelno": getattr(logging, level), "created": 1e9 + second})
        record.exc_info = (KeyError, KeyError(), None) if level == "ERROR" else None
        passed += [(level, second)] * throttle.filter(record)
    assert passed == [("WARNING", 0), ("WARNING", 60), ("ERROR", 61), ("ERROR", 61)]


@pytest.mark.slow
async def test_many_requests_at_once_are_all_answered(node, service):
    async with service(node) as running, client_of(running.http) as client:
        statuses = []

        async def write(number):
            for step in range(5):
                answer = await client.put(f"/api/state/k{number}", json={"value": step})
                statuses.append(answer.status_code)

        async with anyio.create_task_group() as group:
            for number in range(20):
                group.start_soon(write, number)
        assert statuses == [200] * 100
        assert (await client.get("/api/state")).json()["revision"] == 100


@pytest.mark.slow
async def test_events_stream_as_they_happen_and_resume_after_the_last_id(node, service):
    async with service(node) as running:
        async with streaming(running.http, "/api/events") as stream:
            node.emit(NodeStateChanged("draining"))
            node.emit(NodeStateChanged("ready"))
            first = await stream.event()
            assert '"state":"draining"' in first["data"]
        node.emit(StateChanged("k", "pool", 1, False))
        async with streaming(running.http, "/api/events", first["id"]) as stream:
            assert '"state":"ready"' in (await stream.event())["data"]
            assert '"type":"StateChanged"' in (await stream.event())["data"]


@pytest.mark.slow
async def test_a_reader_that_fell_behind_is_told_how_much_it_lost(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_node.api.events.ring.KEPT_MAX", 2)
    node.recent = EventRing("e")
    async with service(node) as running:
        async with streaming(running.http, "/api/events") as stream:
            node.emit(StateChanged("k", "pool", 0, False))
            first = await stream.event()
        for revision in range(1, 6):
            node.emit(StateChanged("k", "pool", revision, False))
        async with streaming(running.http, "/api/events", first["id"]) as stream:
            gap, oldest = await stream.event(), await stream.event()
        assert gap == {"event": "gap", "data": '{"lost": 3}'}
        assert '"revision":4' in oldest["data"]


@pytest.mark.slow
async def test_a_watch_shows_the_entry_now_and_at_each_change_of_it_alone(node, service):
    await node.state.put("k", 1)
    async with service(node) as running, streaming(running.http, "/api/state/k/watch") as stream:
        assert '"value":1' in (await stream.event())["data"]
        await node.state.put("other", 9)
        await node.state.put("k", 9, scope="pool")
        await node.state.put("k", 2)
        assert '"value":2' in (await stream.event())["data"]
        await node.state.delete("k")
        assert '"deleted":true' in (await stream.event())["data"]


@pytest.mark.slow
async def test_a_watch_goes_on_from_a_revision_with_every_change_since(node, service):
    for value in range(1, 4):
        await node.state.put("a/k", value)
    await node.state.put("a/l", 9)
    async with service(node) as running:
        async with streaming(running.http, "/api/state/a/k/watch?since=1") as stream:
            found = [await stream.event() for _ in range(2)]
            assert [each["id"] for each in found] == ["2", "3"]
        async with streaming(running.http, "/api/state/a/k/watch", "2") as stream:
            assert (await stream.event())["id"] == "3"
        async with streaming(running.http, "/api/state/a/watch?prefix=true&since=2") as stream:
            assert [(await stream.event())["id"] for _ in range(2)] == ["3", "4"]


@pytest.mark.slow_except_first
async def test_a_watch_that_breaks_in_its_first_listing_gets_all_keys_when_it_resumes(node, service):
    for key in ("old", "a/1", "a/2", "a/3"):
        await node.state.put(key, 1)
    node.state.oldest, path = 2, "/api/state/a/watch?prefix=true"
    async with service(node) as running:
        async with streaming(running.http, path) as stream:
            ids = [(await stream.event())["id"] for _ in range(3)]
        async with streaming(running.http, path, ids[1]) as stream:
            assert (await stream.event())["event"] == "compacted"
            assert [json.loads((await stream.event())["data"])["key"] for _ in range(3)] == ["a/1", "a/2", "a/3"]
        await node.state.put("a/4", 1)
        async with streaming(running.http, path, ids[2]) as stream:
            assert json.loads((await stream.event())["data"])["key"] == "a/4"


@pytest.mark.slow
async def test_a_watch_of_changes_that_are_forgotten_says_so(node, service):
    for value in range(1, 4):
        await node.state.put("k", value)
    node.state.oldest = 2
    async with service(node) as running, client_of(running.http) as client:
        answer = await client.get("/api/state/k/watch?since=1")
        assert answer.status_code == 410
        error = answer.json()["error"]
        assert error["code"] == "compacted"
        assert "expected a revision of 2 to 3 to watch from, got 1" in error["message"]
        async with streaming(running.http, "/api/state/k/watch", "nonsense") as stream:
            assert await stream.event() == {"event": "compacted", "data": '{"oldest":2,"revision":3}'}
            now = await stream.event()
            assert now["id"] == "3"
            assert '"value":3' in now["data"]


@pytest.mark.slow
async def test_published_messages_reach_a_stream(node, service):
    async with (
        service(node) as running,
        client_of(running.http) as client,
        streaming(running.http, "/api/messages/stream?pattern=orders.%23") as stream,
    ):
        await client.post("/api/messages", json={"topic": "orders.eu", "payload": {"text": "a\nb"}})
        data = '{"topic":"orders.eu","payload":{"text":"a\\nb"},"origin":"a","id":"m1"}'
        assert await stream.event() == {"data": data}


@pytest.mark.slow
async def test_a_subscription_that_is_refused_is_an_error_and_not_a_stream(node, service):
    node.fail_with = OverloadedError("too many subscriptions")
    async with service(node) as running, client_of(running.http) as client:
        answer = await client.get("/api/messages/stream?pattern=x")
        assert answer.status_code == 503
        assert answer.json()["error"]["code"] == "overloaded"


async def test_a_stream_ends_on_the_server_when_its_client_goes(node, service):
    async with service(node) as running:
        async with streaming(running.http, "/api/messages/stream?pattern=x"):
            assert node.watchers("messages") == 1
        with anyio.fail_after(5):
            while node.watchers("messages"):
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow_except_first
async def test_a_request_whose_client_is_gone_ends_with_the_service(node, service):
    begun, ended = anyio.Event(), anyio.Event()

    async def request(*arguments, **options):
        begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            ended.set()

    node.request = request
    async with service(node) as running:
        async with await anyio.connect_tcp(*running.http) as stream:
            await stream.send(
                b'POST /api/requests HTTP/1.1\r\nhost: localhost\r\ncontent-length: 15\r\n\r\n{"service":"s"}'
            )
            await begun.wait()
        await running.stop()
        assert ended.is_set()


@pytest.mark.slow_except_first
async def test_a_quiet_stream_shows_that_it_is_alive(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.HEARTBEAT_S", 0.02)
    async with service(node) as running, streaming(running.http, "/api/events") as stream:
        assert await stream.line() == ""
        assert await stream.line() == ": alive"


@pytest.mark.slow
async def test_health_checks_are_answered_although_one_caller_takes_all_it_can_get(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.backend.requests_max", lambda: 2)
    async with service(node) as running, client_of(running.http) as client:
        async with streaming(running.http, "/api/events"):
            answer = await client.get("/api/events")
            assert (answer.status_code, answer.json()["error"]["code"]) == (503, "overloaded")
            for path in ("/livez", "/readyz", "/health"):
                assert (await client.get(path)).status_code == 200
        with anyio.fail_after(5):
            while (await client.get("/api/status")).status_code != 200:
                pass


@pytest.mark.slow
async def test_a_health_check_is_answered_before_requests_that_came_earlier(
    node, service, monkeypatch, anyio_backend_name
):
    if anyio_backend_name == "trio":
        pytest.skip("trio runs its tasks in any order")
    asked = []
    for name in ("health", "status"):
        answer = getattr(node, name)
        monkeypatch.setattr(node, name, lambda name=name, answer=answer: [asked.append(name), answer()][1])
    status, health = (f"GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode() for path in ("/api/status", "/health"))
    async with service(node) as running:
        with ExitStack() as stack:
            clients = [stack.enter_context(socket.create_connection(running.http)) for _ in range(4)]
            for request in ([status] * 4, [status, status, status, health]):
                asked.clear()
                for client, each in zip(clients, request, strict=True):
                    client.sendall(each)
                for client in clients:
                    await anyio.wait_readable(client)
                    assert client.recv(65_536).startswith(b"HTTP/1.1 200")
    assert asked == ["health", "status", "status", "status"]


@pytest.mark.slow
async def test_silent_connections_keep_nobody_out(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.guard.connections_max", lambda at_most: 8)
    async with service(node) as running, AsyncExitStack() as silent, streaming(running.http, "/api/events") as stream:
        for number in range(30):
            connection = await silent.enter_async_context(await anyio.connect_tcp(*running.http))
            if number % 2:
                await connection.send(b"GET /livez HTTP/1.1\r\nhost: ")
        async with client_of(running.http) as client:
            assert (await client.get("/livez")).status_code == 200
        node.emit(StateChanged("k", "pool", 0, False))
        assert "StateChanged" in (await stream.event())["data"]


@pytest.mark.slow
async def test_connections_that_read_nothing_make_room(node, service, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.guard.connections_max", lambda at_most: 3)
    async with service(node) as running, AsyncExitStack() as unread:
        for _ in range(3):
            await unread.enter_async_context(streaming(running.http, "/api/messages/stream?pattern=x"))
        for _ in range(200):
            await node.publish("x", "y" * 100_000)
        await anyio.wait_all_tasks_blocked()
        async with client_of(running.http) as client:
            assert (await client.get("/livez")).status_code == 200
        with anyio.fail_after(5):
            while node.watchers("messages") == 3:
                await anyio.lowlevel.checkpoint()


async def test_a_name_that_stands_for_both_families_means_the_ipv4_one(monkeypatch):
    async def both(host, port, *, type):
        return [(socket.AF_INET6, type, 6, "", ("::1", port, 0, 0)), (socket.AF_INET, type, 6, "", ("127.0.0.1", port))]

    monkeypatch.setattr(anyio, "getaddrinfo", both)
    with await bind(Endpoint("localhost", 0), "network.http_port") as sock:
        assert sock.family == socket.AF_INET


@pytest.mark.slow_except_first
async def test_if_there_are_no_more_files_a_silent_connection_makes_room(node, service, anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("trio waits until there are files again")
    resource = pytest.importorskip("resource")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    question = b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n"
    async with service(node) as running:
        with socket.create_connection(running.http) as silent, socket.socket() as client:
            silent.sendall(question)
            await anyio.wait_readable(silent)
            with socket.socket() as probe:
                lowest_free = probe.fileno()
            resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, hard))
            try:
                client.connect(running.http)
                client.sendall(question)
                with anyio.fail_after(5):
                    await anyio.wait_readable(client)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            assert b" 200 " in client.recv(1000)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="the system has no such option")
async def test_a_stream_whose_client_reads_nothing_gives_its_place_back(node, service, monkeypatch):
    monkeypatch.setattr(bounds, "UNREAD_S", 1)
    async with service(node) as running, streaming(running.http, "/api/messages/stream?pattern=x"):
        for _ in range(200):
            await node.publish("x", "y" * 100_000)
        with anyio.fail_after(15):
            while node.watchers("messages"):
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_the_head_of_a_later_request_must_come_in_time_too(node, service, monkeypatch, anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("hypercorn closes it after the time for idle connections")
    monkeypatch.setattr(bounds, "HEAD_S", 0.1)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as slow:
        await slow.send(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
        assert b" 200 " in await slow.receive()
        await slow.send(b"GET /livez HTTP/1.1\r\nhost: ")
        with anyio.fail_after(5), pytest.raises(anyio.EndOfStream):
            await slow.receive()


@pytest.mark.slow
async def test_a_connection_that_sends_no_request_gives_its_place_back(node, service, monkeypatch, anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("hypercorn closes it after the time for idle connections")
    monkeypatch.setattr(bounds, "HEAD_S", 0.1)
    async with service(node) as running:
        for said in (b"", b"GET /livez HTTP/1.1\r\nhost: "):
            async with await anyio.connect_tcp(running.http.host, running.http.port) as silent:
                if said:
                    await silent.send(said)
                with anyio.fail_after(5), pytest.raises(anyio.EndOfStream):
                    await silent.receive()


@pytest.mark.slow
async def test_a_connection_ends_if_it_is_idle_for_long_and_counts_from_its_last_answer(node, service, monkeypatch):
    monkeypatch.setattr(bounds, "KEEP_ALIVE_S", 1)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        for _ in range(7):
            asked_at = anyio.current_time()
            await client.send(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
            await client.receive()
            with anyio.move_on_after(0.2):
                while True:  # the rest of the answer, and no end
                    await client.receive()
        with anyio.fail_after(5), pytest.raises(anyio.EndOfStream):
            await client.receive()
        assert anyio.current_time() > asked_at + 0.8


@pytest.mark.slow
async def test_a_stream_after_a_short_request_is_not_taken_for_an_idle_connection(node, service, monkeypatch):
    monkeypatch.setattr(bounds, "KEEP_ALIVE_S", 0.5)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        answers = BufferedByteReceiveStream(client)
        await client.send(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
        await answers.receive_until(b"}", 10_000)
        await client.send(b"GET /api/events HTTP/1.1\r\nhost: localhost\r\n\r\n")
        with anyio.move_on_after(1) as waited:
            await answers.receive_until(b"never", 100_000)
        assert waited.cancelled_caught


@pytest.mark.slow
async def test_a_client_may_send_requests_of_any_form_over_one_connection(node, service):
    """Whole ones, pipelined ones, one in parts, one with a chunked body, and then a whole one again."""
    ask = b"%b /api/state/k%b HTTP/1.1\r\nhost: localhost\r\n"
    read, head = ask % (b"GET", b"") + b"\r\n", ask % (b"HEAD", b"") + b"\r\n"
    write = ask % (b"PUT", b"") + b"content-length: 11\r\n\r\n"
    chunked = ask % (b"PUT", b"") + b"transfer-encoding: chunked\r\n\r\nb\r\n"
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        answers = BufferedByteReceiveStream(stream)

        async def answer(*, has_body=True):
            head = (await answers.receive_until(b"\r\n\r\n", 10_000)).decode().lower().split("\r\n")
            headers = dict(line.split(": ") for line in head[1:])
            assert "date" in headers
            return await answers.receive_exactly(int(headers["content-length"])) if has_body else b""

        await stream.send(write + b'{"value":1}')
        assert b'"value":1' in await answer()
        await stream.send(head)
        await answer(has_body=False)
        await stream.send(read + read)
        assert await answer() == await answer()
        await stream.send(write)
        await stream.send(b'{"value":2}')
        assert b'"value":2' in await answer()
        await stream.send(chunked + b'{"value":3}\r\n0\r\n\r\n')
        assert b'"value":3' in await answer()
        await stream.send(read)
        assert b'"value":3' in await answer()


@pytest.mark.slow
async def test_a_request_waits_until_the_one_before_is_answered(node, service):
    node.hangs = True
    ask = b"POST /api/requests HTTP/1.1\r\nhost: localhost\r\ncontent-length: 15\r\n\r\n" + b'{"service":"s"}'
    live = b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n"
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        await stream.send(ask)
        with anyio.fail_after(5):
            while not node.asked:
                await anyio.lowlevel.checkpoint()
        await stream.send(live)
        await anyio.wait_all_tasks_blocked()
        assert await running.stop() < 1.5
        assert b" 503 " in await stream.receive()


@pytest.mark.slow
async def test_a_connection_is_read_on_after_a_request_had_to_wait_for_the_one_before(node, service):
    live, status = (b"GET %b HTTP/1.1\r\nhost: localhost\r\n\r\n" % path for path in (b"/livez", b"/api/federation"))
    asked, goes_on = anyio.Event(), anyio.Event()

    async def federation():
        asked.set()
        await goes_on.wait()
        return []

    node.federation = federation
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        answers = BufferedByteReceiveStream(stream)
        with anyio.fail_after(5):
            await stream.send(live)
            await answers.receive_until(b'"ok"}', 10_000)
            await stream.send(status)
            await asked.wait()
            await stream.send(live)
            await anyio.wait_all_tasks_blocked()
            goes_on.set()
            assert b"pools" in await answers.receive_until(b'"ok"}', 10_000)
            await stream.send(live)
            await answers.receive_until(b'"ok"}', 10_000)


@pytest.mark.slow
async def test_an_event_stream_comes_in_chunks(node, service):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        await stream.send(b"GET /api/events HTTP/1.1\r\nhost: localhost\r\n\r\n")
        answer = b""
        with anyio.fail_after(5):
            while not answer.endswith(b"\r\n\r\n8\r\n: open\n\n\r\n"):
                answer += await stream.receive()
        assert b"transfer-encoding: chunked\r\n" in answer.lower()


@pytest.mark.parametrize("pause", [False, True], ids=["at once", "after the answer"])
async def test_a_broken_body_of_a_request_that_needs_none_is_no_error_of_the_node(
    node, service, caplog, pause, anyio_backend_name
):
    if anyio_backend_name == "trio":
        pytest.skip("hypercorn logs it")
    head = b"POST /nowhere HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"
    async with service(node) as running, await anyio.connect_tcp(*running.http) as stream:
        if pause:
            await stream.send(head)
            assert b" 404 " in await stream.receive()
            await stream.send(b"zz\r\n")
        else:
            await stream.send(head + b"zz\r\n")
        with anyio.fail_after(5), suppress(anyio.EndOfStream, anyio.BrokenResourceError):
            while True:
                await stream.receive()
    assert [each for each in caplog.records if each.levelno >= logging.ERROR] == []
