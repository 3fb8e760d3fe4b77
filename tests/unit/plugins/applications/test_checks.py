"""Health checks over real sockets: what passes, and what is said of what does not."""

import gc
import socket
import ssl
import struct
import sys
import tracemalloc
from contextlib import asynccontextmanager, suppress

import anyio
import pytest
import trustme
from anyio.streams.tls import TLSStream
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded

from mpreg_applications.lazy import LazyCaller
from mpreg_applications.network import ConnectError, reason_of
from mpreg_applications.plugin import mpreg_callers
from mpreg_core import HealthCheck
from mpreg_core.limits import CHECK_OUTPUT_BYTES_MAX
from mpreg_node.runtime.callers import Callers

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def serving(handler):
    """A server on loopback; gives `host:port`."""
    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, handler)
        yield f"127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()
    await listener.aclose()


@asynccontextmanager
async def checker():
    made = Callers(mpreg_callers())
    try:
        yield made
    finally:
        await made.close()


def answering(status):
    async def handler(stream):
        async with stream:
            await stream.receive()
            head = b"HTTP/1.1 %d X\r\nlocation: /elsewhere\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
            await stream.send(head % status)

    return handler


@pytest.mark.parametrize(
    ("status", "error"), [(200, ""), (204, ""), (503, "expected a status of 2xx, got 503"), (302, "2xx, got 302")]
)
async def test_http_passes_with_a_status_of_success(status, error, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")  # it is the cluster that is asked, and no proxy
    async with serving(answering(status)) as place, checker() as made:
        found = await made.check(f"http://{place}/health", 2)
    assert (error in found) if error else not found


async def silent(stream):
    async with stream:
        await anyio.sleep_forever()


async def test_tcp_passes_with_a_connection():
    async with serving(silent) as place, checker() as made:
        assert await made.check(f"tcp://{place}", 2) == ""
    async with checker() as made:
        assert " " in await made.check(f"tcp://{place}", 2), "what went wrong, in words"


@pytest.mark.parametrize("kind", ["http", "grpc"])
async def test_where_nobody_listens_the_reason_is_told(kind):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{closed.getsockname()[1]}"
        async with checker() as made:
            assert "ConnectError: " in await made.check(f"{kind}://{place}", 2)


@pytest.mark.slow
async def test_whoever_does_not_answer_in_time_fails():
    async with serving(silent) as place, checker() as made:
        assert await made.check(f"http://{place}/", 0.1) == "no response within 0.1 s"
        assert await made.check(f"grpc://{place}", 0.1) == "no response within 0.1 s"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "timeout_s", "error"),
    [
        ("", 20, ""),
        ("import sys; sys.exit('out of disk')", 20, "exit code 1: out of disk"),
        ("import time; time.sleep(30)", 0.1, "no response"),
        ("import time; time.sleep(30)", 0.0001, "no response"),  # the time is up while the process starts
    ],
)
async def test_a_command_passes_with_exit_code_0(code, timeout_s, error):
    async with checker() as made:
        found = await made.check(f'command:{sys.executable} -c "{code}"', timeout_s)
    assert found.startswith(error)
    assert bool(found) == bool(error)
    gc.collect()  # a process or a pipe that was left open gives a ResourceWarning


@pytest.mark.slow_except_first
async def test_a_command_that_talks_without_end_does_not_fill_the_memory():
    code = "import sys; [sys.stdout.write(8192 * chr(46)) for _ in range(4000)]; sys.exit(3)"
    tracemalloc.start()
    try:
        async with checker() as made:
            found = await made.check(f'command:{sys.executable} -c "{code}"', 10)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert found == "exit code 3: " + CHECK_OUTPUT_BYTES_MAX * "."
    assert peak < 4_000_000, "of 32 MB"


SERVING, NOT_SERVING = b"\x08\x01", b"\x08\x02"


def health(answers, asked):
    """A server of grpc.health.v1: service -> its message, or why the call fails. Others get no answer.

    `asked` collects the headers and the content of each call.
    """

    async def handler(stream):
        connection = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        connection.initiate_connection()
        calls = {}
        with suppress(anyio.EndOfStream, anyio.BrokenResourceError):
            async with stream:
                while True:
                    await stream.send(connection.data_to_send())
                    for event in connection.receive_data(await stream.receive()):
                        if isinstance(event, RequestReceived):
                            calls[event.stream_id] = (dict(event.headers), bytearray())
                        elif isinstance(event, DataReceived):
                            calls[event.stream_id][1].extend(event.data)
                        elif isinstance(event, StreamEnded):
                            headers, content = calls[event.stream_id]
                            asked.append((headers, bytes(content)))
                            name = content[8 if content[6:7] > b"\x7f" else 7 :]  # after a length of one byte or two
                            reply(connection, event.stream_id, answers, name.decode())

    return handler


def reply(connection, call, answers, service):
    head = [(":status", "200"), ("content-type", "application/grpc")]
    if isinstance(why := answers.get(service), str):
        failure = [("grpc-status", "12"), *([("grpc-message", why)] if why else [])]
        connection.send_headers(call, [*head, *failure], end_stream=True)
    elif service in answers:
        connection.send_headers(call, head)
        connection.send_data(call, b"\0" + struct.pack("!I", len(answers[service])) + answers[service])
        connection.send_headers(call, [("grpc-status", "0")], end_stream=True)


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("message", "error"),
    [
        (SERVING, ""),
        (NOT_SERVING, "expected SERVING, got NOT_SERVING"),
        (b"", "expected SERVING, got UNKNOWN"),
        (b"\x08\x07", "expected SERVING, got status 7"),
        (b"\x10\x01", "expected SERVING, got UNKNOWN"),  # another field
        (b"\x08", "expected SERVING, got UNKNOWN"),
        (100 * SERVING, "expected SERVING, got UNKNOWN"),
        ("not%20here", "expected SERVING, got not here"),
        ("", "expected SERVING, got no response from the health service"),
    ],
)
async def test_grpc_passes_with_a_service_that_serves(message, error):
    async with serving(health({"shop.Pay": message}, [])) as place, checker() as made:
        assert await made.check(f"grpc://{place}/shop.Pay", 2) == error


@pytest.mark.slow
async def test_a_service_that_hangs_does_not_keep_grpc_from_asking_another_there():
    async with serving(health({"shop.Pay": SERVING}, [])) as place, checker() as made:
        assert await made.check(f"grpc://{place}/shop.Pay", 2) == ""
        assert await made.check(f"grpc://{place}/hangs", 0.2) == "no response within 0.2 s"
        assert await made.check(f"grpc://{place}/shop.Pay", 2) == ""


@pytest.mark.slow
async def test_each_check_over_grpc_connects_anew_because_a_server_that_takes_no_connection_does_not_serve():
    connections, serve = [], health({"": SERVING}, [])

    async def handler(stream):
        connections.append(stream)
        await serve(stream)

    async with serving(handler) as place, checker() as made:
        for count in (1, 2):
            assert await made.check(f"grpc://{place}", 2) == ""
            assert len(connections) == count


async def test_grpc_is_told_from_what_is_none():
    async with serving(answering(200)) as place, checker() as made:
        assert await made.check(f"grpc://{place}", 2) != ""


@pytest.mark.slow
async def test_grpcs_trusts_whom_the_operating_system_trusts(monkeypatch, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.set_alpn_protocols(["h2"])
    authority.issue_cert("127.0.0.1").configure_cert(context)

    async def handler(stream):
        async with stream:
            with suppress(anyio.BrokenResourceError, anyio.EndOfStream, ssl.SSLError):
                await health({"": SERVING}, [])(await TLSStream.wrap(stream, server_side=True, ssl_context=context))

    async with serving(handler) as place:
        async with checker() as made:
            assert "certificate verify failed" in await made.check(f"grpcs://{place}", 2)
        paths = ssl.get_default_verify_paths()._replace(openssl_cafile=str(tmp_path / "ca.pem"))
        monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
        async with checker() as made:
            assert await made.check(f"grpcs://{place}", 2) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("length", "as_varint"), [(5, b"\x05"), (127, b"\x7f"), (128, b"\x80\x01"), (240, b"\xf0\x01")]
)
async def test_grpc_asks_for_long_names_as_the_protocol_wants_it(length, as_varint):
    asked = []
    name = "s" * length
    async with serving(health({name: SERVING}, asked)) as place, checker() as made:
        assert await made.check(f"grpc://{place}/{name}", 5) == ""
    ((headers, content),) = asked
    assert (headers[":path"], headers["te"]) == ("/grpc.health.v1.Health/Check", "trailers")
    message = b"\x0a" + as_varint + name.encode()
    assert content == b"\0" + struct.pack("!I", len(message)) + message


@pytest.mark.parametrize("kind", ["grpc", "https"])
async def test_a_hub_that_lost_the_plugin_says_what_to_install(kind):
    assert "install the plugin mpreg-applications" in await Callers([]).check(f"{kind}://127.0.0.1:1", 2)


async def test_an_error_is_told_in_its_own_words_and_without_any_in_those_of_its_cause():
    refused = ConnectionRefusedError("refused")
    for text, told in (("nobody there", "ConnectError: nobody there"), ("", "ConnectError: refused")):
        error = ConnectError(text)
        error.__cause__ = ConnectError()
        error.__cause__.__cause__ = refused
        assert reason_of(error) == told
    assert reason_of(ConnectError("")) == "ConnectError"


@pytest.mark.slow
async def test_the_hubs_own_start_does_not_count_against_the_first_check(monkeypatch):
    class Passing:
        async def check(self, address):
            return ""

    async def built(self):
        if self._caller is None:
            await anyio.sleep(0.3)
            self._caller = Passing()
        return self._caller

    monkeypatch.setattr(LazyCaller, "_built", built)
    assert await Callers(mpreg_callers()).check("tcp://127.0.0.1:1", 0.2) == ""


def scripted(requests, *responses, tls=None):
    """A server that gives the responses in turn, and the last one for ever."""

    async def handler(stream):
        async with stream:
            with suppress(ssl.SSLError, anyio.BrokenResourceError, anyio.EndOfStream):
                inner = await TLSStream.wrap(stream, ssl_context=tls, standard_compatible=False) if tls else stream
                requests.append((await inner.receive()).decode().lower())
                await inner.send(f"HTTP/1.1 {responses[min(len(requests), len(responses)) - 1]}\r\n\r\nfine".encode())

    return handler


@pytest.mark.slow
@pytest.mark.parametrize(
    ("responses", "follows", "status", "output"),
    [
        (["200 OK"], True, "healthy", "200 OK Output: fine"),
        (["429 X"], True, "degraded", "429 Too Many Requests"),
        (["302 X\r\nlocation: /b", "200 OK"], True, "healthy", "200 OK"),
        (["302 X\r\nlocation: /b", "500 X"], True, "unhealthy", "500"),
        (["302 X\r\nlocation: /b", "200 OK"], False, "unhealthy", "302"),
        (["302 X\r\nlocation: /b"], True, "unhealthy", "stopped after 10 redirects"),
        (["302 X\r\nlocation: file:///b"], True, "unhealthy", "expected a redirect to an HTTP URL"),
    ],
)
async def test_http_status_decides_a_poll(responses, follows, status, output):
    async with serving(scripted([], *responses)) as place, checker() as made:
        found = await made.poll(HealthCheck(id="a", address=f"http://{place}/", follow_redirects=follows))
    assert (found[0], output in found[1]) == (status, True)


@pytest.mark.slow_except_first
async def test_redirect_to_another_host_drops_credentials():
    requests, headers = [], (("host", "shop"), ("Authorization", "x"), ("X-A", "1"), ("X-A", "2"))
    async with serving(scripted(requests, "200 OK")) as other, checker() as made:
        moved = f"307 X\r\nlocation: http://{other.replace('127.0.0.1', 'localhost')}/"
        async with serving(scripted(requests, moved)) as place:
            await made.poll(HealthCheck(id="a", address=f"http://{place}/", method="POST", headers=headers, body="b"))
    assert [("host: shop" in it, "authorization" in it) for it in requests] == [(True, True), (False, False)]
    assert all(it.startswith("post") and it.endswith("\nb") and it.count("x-a") == 2 for it in requests)


@pytest.mark.slow_except_first
async def test_certificate_is_verified_unless_the_check_skips_it():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("other.test").configure_cert(tls)
    async with serving(scripted([], "200 OK", tls=tls)) as place, checker() as made:
        checks = [HealthCheck(id="a", address=f"https://{place}/", tls_skip_verify=it) for it in (True, False)]
        assert [(await made.poll(it))[0] for it in checks] == ["healthy", "unhealthy"]
