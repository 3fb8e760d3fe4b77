"""Each application has its own connections, and neither a slow nor a closed one costs another request."""

import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest
import trustme
from anyio.streams.tls import TLSStream

from mpreg_applications import caller, network
from mpreg_applications.plugin import mpreg_callers
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime.callers import Callers

pytestmark = pytest.mark.anyio

HOST = "127.0.41.200"


@asynccontextmanager
async def application(answers=1000, tls=None):
    """It answers so many requests on a connection, and closes it at the next. `/slow` waits for `go_on`."""
    app = SimpleNamespace(requests=0, connections=0, open=0, go_on=anyio.Event(), callers=Callers(mpreg_callers()))

    async def handle(stream):
        app.connections += 1
        app.open += 1
        app.stream = stream
        if tls:
            stream = await TLSStream.wrap(stream, ssl_context=tls, standard_compatible=False)
        async with stream:
            with suppress(anyio.EndOfStream, anyio.BrokenResourceError):
                for left in range(answers, -1, -1):
                    request = b""
                    while not request.endswith(b"{}"):
                        request += await stream.receive()
                    app.requests += 1
                    if request.startswith(b"POST /slow"):
                        await app.go_on.wait()
                    if left:
                        await stream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n1")
        app.open -= 1

    async def post(path="", idempotent=False):
        url = f"http{'s' if tls else ''}://{HOST}:{listener.extra(anyio.abc.SocketAttribute.local_port)}/{path}"
        code, _, app.message, delivered = await app.callers.post(
            Invoke("id-1", "orders", b"{}", ("a",), NEVER_NS, url, idempotent=idempotent)
        )
        return code, delivered

    async with await anyio.create_tcp_listener(local_host=HOST) as listener, anyio.create_task_group() as tasks:
        app.post, app.start = post, tasks.start_soon
        tasks.start_soon(listener.serve, handle)
        with anyio.fail_after(30):
            yield app
        tasks.cancel_scope.cancel()
    await app.callers.close()


async def until(condition):
    while not condition():
        await anyio.sleep(0.01)


@pytest.mark.slow
async def test_a_slow_application_keeps_no_other_waiting_and_too_many_requests_are_refused(monkeypatch):
    monkeypatch.setattr(caller, "CONNECTIONS_MAX", 110)
    async with application() as app:
        for _ in range(110):
            app.start(app.post, "slow")
        await until(lambda: app.requests == 110)
        assert await app.post("pay") == ("", True)
        assert await app.post("slow") == ("overloaded", False)
        assert app.message.endswith("/slow has 110 requests in flight, which is the limit")
        app.go_on.set()
        while await app.post("slow") != ("", True):
            await anyio.sleep(0.01)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("idempotent", "code", "requests"), [(True, "", 3), (False, "handler_failed", 2)])
async def test_only_an_idempotent_request_is_sent_again_if_a_kept_connection_closes(idempotent, code, requests):
    async with application(answers=1) as app:
        await app.post()
        assert await app.post(idempotent=idempotent) == (code, True)
        assert app.requests == requests


async def test_a_request_that_breaks_a_new_connection_is_not_sent_again():
    async with application(answers=0) as app:
        assert await app.post(idempotent=True) == ("handler_failed", True)
        assert app.requests == 1


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_idle_connections_expire_also_those_of_an_application_that_gets_no_more_requests(monkeypatch):
    monkeypatch.setattr(caller, "IDLE_S", 0.1)
    async with application() as app:
        await app.post("gone")
        await app.post()
        await anyio.sleep(0.2)
        await app.post()
        assert app.connections == 3
        await until(lambda: app.open == 1)


@pytest.mark.slow
async def test_tls_contexts_are_made_once_and_off_the_event_loop(monkeypatch):
    threads, authority = [], trustme.CA()
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.configure_trust(client)
    authority.issue_cert(HOST).configure_cert(server)
    monkeypatch.setattr(network, "_system_context", lambda: threads.append(threading.current_thread()) or client)
    async with application(tls=server) as app:
        async with anyio.create_task_group() as tasks:
            for path in "abc":
                tasks.start_soon(app.post, path)
        assert await app.post("a") == ("", True)
        assert (app.requests, app.connections) == (4, 3)
    assert len(threads) == 1
    assert threading.current_thread() not in threads


@pytest.mark.slow
async def test_hung_applications_leave_connections_for_others(monkeypatch):
    monkeypatch.setattr(caller, "connections_max", lambda _: 16)
    async with application() as app:
        for path, share in (("slow1", 16), ("slow2", 8), ("slow3", 4), ("slow4", 4)):
            total = app.requests + share
            for _ in range(share):
                app.start(app.post, path)
            await until(lambda total=total: app.requests == total)
            assert await app.post(path) == ("overloaded", False)
        assert await app.post("pay") == ("", True)


@pytest.mark.slow
async def test_a_connection_that_the_application_closed_while_idle_is_not_used():
    async with application() as app:
        await app.post()
        app.stream.extra(anyio.abc.SocketAttribute.raw_socket).shutdown(socket.SHUT_WR)
        assert await app.post() == ("", True)
        assert app.connections == 2


async def test_a_grpc_check_says_that_the_server_closed_the_connection():
    async def hang_up(stream):
        async with stream:
            await stream.receive()

    async with await anyio.create_tcp_listener(local_host=HOST) as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, hang_up)
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        error = await caller.ApplicationCaller(()).check(f"grpc://{HOST}:{port}")
        tasks.cancel_scope.cancel()
    assert "the server closed the connection" in error
