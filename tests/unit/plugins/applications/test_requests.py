"""Requests to clusters that are no members go to their HTTP endpoint."""

import gzip
import socket
import subprocess
import sys
import zlib
from contextlib import asynccontextmanager

import anyio
import pytest

from mpreg_applications.caller import ApplicationCaller
from mpreg_applications.plugin import mpreg_callers
from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.frames import Answer
from mpreg_client.wire.outcomes import error_in
from mpreg_core import Call, HandlerError, OverloadedError, RequestTimeoutError
from mpreg_core.limits import REQUEST_BYTES_MAX
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime import clock
from mpreg_node.runtime.callers import Callers
from mpreg_node.runtime.handlers import Handlers

pytestmark = pytest.mark.anyio

assert ApplicationCaller  # imported here, for it takes long, and a request has little time


@asynccontextmanager
async def server(status=b"200 OK", body=b'{"ok": true}', silent=False, raw=None):
    """A cluster's endpoint: gives its URL and what it was sent. `raw` is a whole answer."""
    received = []

    async def handle(stream):
        async with stream:
            request = b""
            while not request.endswith(b'{"a":1}'):
                request += await stream.receive()
            received.append(request)
            if silent:
                await anyio.sleep_forever()
            if raw is not None:
                await stream.send(raw)
                return
            head = b"HTTP/1.1 " + status + b"\r\nlocation: http://127.0.0.1:1/\r\nconnection: close\r\n"
            await stream.send(head + b"content-length: %d\r\n\r\n" % len(body) + body)

    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    port = listener.extra(anyio.abc.SocketAttribute.local_port)
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, handle)
        yield f"http://127.0.0.1:{port}/orders", received
        tasks.cancel_scope.cancel()


async def post(endpoint, timeout_s=5.0, payload=b'{"a":1}', trace="", service="orders"):
    """The outcome of a request as a hub with the plugin has it: an error's code or empty, the answer, a message."""
    outcome, done = [], anyio.Event()

    def handled(call, *ran):
        outcome.extend(ran)
        done.set()

    async with anyio.create_task_group() as tasks:
        handlers = Handlers(tasks, handled, None, Callers(mpreg_callers()))
        tasks.start_soon(handlers.run)
        deadline_ns = clock.now_ns() + round(timeout_s * 1e9)
        handlers.start(Invoke("id-1", service, payload, ("a", "b"), deadline_ns, endpoint, trace=trace))
        with anyio.fail_after(30):
            await done.wait()
        await handlers.close()
        tasks.cancel_scope.cancel()
    return tuple(outcome[:3])


@pytest.mark.slow
async def test_the_payload_is_posted_and_the_answer_comes_back(monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:9")  # a node asks clusters itself, whatever its shell says
    async with server() as (url, received):
        assert await post(url) == ("", b'{"ok": true}', "")
    assert received[0].startswith(b"POST /orders HTTP/1.1")
    headers = received[0].lower().partition(b"\r\n\r\n")[0].split(b"\r\n")
    for header in (b"x-mpreg-service: orders", b"x-mpreg-request: id-1", b"content-type: application/json"):
        assert header in headers
    assert b"traceparent" not in received[0]
    assert received[0].endswith(b'{"a":1}')


@pytest.mark.slow
@pytest.mark.parametrize(("trace", "is_sent"), [("00-4bf9-00f0-01", True), ("a\r\nhost: b", False), ("ä", False)])
async def test_a_trace_goes_along_if_a_header_can_hold_it(trace, is_sent):
    async with server() as (url, received):
        assert (await post(url, payload=b'\0{"a":1}', trace=trace))[0] == ""
    assert (b"\r\ntraceparent: " + trace.encode() in received[0]) is is_sent
    assert b"application/octet-stream" in received[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("service", "header"), [("caf\u00e9\r\nhost: b", b"caf%C3%A9%0D%0Ahost:%20b"), ("100%/a_b~c", b"100%25/a_b~c")]
)
async def test_any_service_name_fits_a_header(service, header):
    async with server() as (url, received):
        assert (await post(url, service=service))[0] == ""
    assert b"\r\nx-mpreg-service: " + header + b"\r\n" in received[0]


@pytest.mark.slow
@pytest.mark.parametrize("status", [b"500 Oh", b"302 Found", b"404 No"])
async def test_any_other_answer_is_the_handlers_failure_and_redirects_are_not_followed(status):
    async with server(status) as (url, _):
        code, _, message = await post(url)
    assert code == "handler_failed"
    assert status.split()[0].decode() in message


async def test_a_connection_that_an_endpoint_keeps_ends_when_the_node_stops():
    ended = anyio.Event()

    async def handle(stream):
        async with stream:
            request = b""
            while not request.endswith(b"{}"):
                request += await stream.receive()
            await stream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            with pytest.raises(anyio.EndOfStream):
                await stream.receive()
        ended.set()

    caller = ApplicationCaller(["127.0.0.0/8"])
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, handle)
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        call = Call(service="orders", id="id-1", media_type="", content=b"{}", address=f"http://127.0.0.1:{port}/")
        assert await caller.post(call) == ("", b"", {})
        await caller.close()
        with anyio.fail_after(10):
            await ended.wait()
        tasks.cancel_scope.cancel()


async def test_an_endpoint_where_nobody_listens_is_unavailable_at_once():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{closed.getsockname()[1]}"
        code, _, message = await post(f"http://{place}/")
    assert code == "unavailable"
    assert place in message


@pytest.mark.slow
async def test_a_silent_endpoint_ends_in_a_timeout():
    async with server(silent=True) as (url, _):
        assert (await post(url, 0.5))[0] == "timeout"


@pytest.mark.slow
async def test_an_answer_over_the_limit_is_refused():
    body = b'"' + b"x" * (REQUEST_BYTES_MAX - 1) + b'"'
    chunked = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    for answer in ({"body": body}, {"raw": chunked}):
        async with server(**answer) as (url, _):
            assert (await post(url))[0] == "payload_too_large"
    async with server(body=body.replace(b"x", b"", 1)) as (url, _):
        assert len((await post(url))[1]) == REQUEST_BYTES_MAX


@pytest.mark.slow
async def test_what_is_no_http_is_the_handlers_failure():
    async with server(raw=b"220 mail.example.org ESMTP\r\n") as (url, _):
        code, _, message = await post(url)
    assert code == "handler_failed"
    assert url in message


async def test_an_answer_that_is_neither_json_nor_declared_as_bytes_is_refused():
    async with server(body=b"\x89PNG") as (url, _):
        code, _, message = await post(url)
    assert (code, message.partition(" answered ")[2]) == (
        "handler_failed",
        "without a type: expected JSON, or bytes as application/octet-stream",
    )


@pytest.mark.parametrize(
    ("endpoint", "code"),
    [
        ("file:///etc/passwd", "unavailable"),
        ("node-7", "unavailable"),
        ("ftp://host/", "unavailable"),
        ("http://[::1/", "handler_failed"),
        ("http://h:x/", "handler_failed"),
    ],
)
async def test_a_request_to_what_is_no_url_of_http_fails(endpoint, code):
    assert (await post(endpoint))[0] == code


async def test_a_hub_that_lost_the_plugin_says_what_to_install():
    invoke = Invoke("id-1", "orders", b"1", ("a", "b"), clock.now_ns(), "http://127.0.0.1:1/")
    code, _, message, delivered = await Callers([]).post(invoke)
    assert (code, delivered) == ("unavailable", False)
    assert "install the plugin mpreg-applications" in message


async def error_for(status, body=b""):
    async with server(status, body) as (url, _):
        code, details, message = await post(url)
    return error_in(Answer(1, code, details, "hub", (), message, True, details_of(details).retry_after_ms), "hub")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "body", "excerpt"),
    [
        (b'{"a": 1}', {"a": 1}, ': {"a": 1}'),
        (b"no\r\nitem", "no\r\nitem", ": no item"),
        (b"\xff", b"\xff", ""),
        (b"", None, ""),
        (b"x" * 600_000, "x" * 4096, f": {'x' * 200}..."),
    ],
    ids=["json", "text", "bytes", "empty", "large"],
)
async def test_the_caller_gets_the_status_and_the_body(content, body, excerpt):
    error = await error_for(b"404 No", content)
    assert (type(error), error.status, error.body) == (HandlerError, 404, body)
    assert error.message.endswith(f"answered 404{excerpt}")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("head", "delay_s"),
    [
        (b"429 X", 0),
        (b"429 X\r\nRetry-After: 7", 7),
        (b"429 X\r\nRetry-After: " + b"9" * 400, 86_400),
        (b"503 X\r\nRetry-After: 0", 0),
        (b"503 X\r\nRetry-After: Sun, 06 Nov 1994 08:49:37 GMT\r\nDate: Sun, 06 Nov 1994 08:49:07 GMT", 30),
        (b"503 X\r\nRetry-After: soon", None),
        (b"503 X", None),
    ],
)
async def test_a_busy_application_is_overloaded(head, delay_s):
    error = await error_for(head, b"1")
    assert isinstance(error, HandlerError)
    assert isinstance(error, OverloadedError) is (delay_s is not None)
    assert (error.status, error.body, error.retry_after_s) == (int(head[:3]), 1, delay_s or 0)


async def test_the_application_learns_the_time_left_and_gets_nothing_after_it():
    async with server() as (url, received):
        await post(url, 20)
    assert 10_000 < int(received[0].partition(b"x-mpreg-timeout-ms: ")[2].split()[0]) <= 20_000
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with anyio.fail_after(10), pytest.raises(RequestTimeoutError) as caught:
            await ApplicationCaller(()).post(Call(url, "orders", "1", "", b"1", deadline=anyio.current_time()))
        with listener.accept()[0] as connection:
            assert (connection.recv(1), caught.value.definite) == (b"", True)


async def test_credentials_queries_interim_responses_and_compression_work():
    raw = b"HTTP/1.1 103 X\r\n\r\nHTTP/1.0 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + gzip.compress(b"[1]")
    async with server(raw=raw) as (url, received):
        assert await post(url.replace("//", "//a:b%40@") + "?q=a b") == ("", b"[1]", "")
    assert received[0].startswith(b"POST /orders?q=a%20b HTTP/1.1\r\nHost: 127.0.0.1:")
    assert b"Authorization: Basic YTpiQA==" in received[0]


@pytest.mark.slow
def test_the_first_request_imports_no_large_library():
    code = "import sys, mpreg_applications.caller; assert not {'httpcore2', 'h2', 'trio'} & {*sys.modules}"
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize(
    ("path", "target"),
    [("/../a/./b", "/a/b"), ("/../..", "/"), ("//{a}`/?{b}/..", "/orders//%7Ba%7D%60/?{b}/.."), ("?#a", "/orders?")],
)
async def test_the_path_of_an_endpoint_is_normalized_and_its_query_is_not(path, target):
    async with server() as (url, received):
        await post(url + path)
    assert received[0].split()[1].decode() == target


async def post_for_encoded(codings, body):
    head = b"".join(b"Content-Encoding: %s\r\n" % it for it in codings)
    async with server(raw=b"HTTP/1.0 200 OK\r\n%s\r\n%s" % (head, body)) as (url, _):
        return await post(url)


@pytest.mark.parametrize(
    ("codings", "body"),
    [
        ([b"deflate"], zlib.compress(b"[1]")),
        ([b"deflate"], zlib.compress(b"[1]", wbits=-zlib.MAX_WBITS)),
        ([b"deflate, GZIP"], gzip.compress(zlib.compress(b"[1]", wbits=-zlib.MAX_WBITS))),
        ([b"gzip", b"identity"], gzip.compress(b"[1]")),
    ],
    ids=["deflate", "raw deflate", "two codings", "two headers"],
)
async def test_every_content_coding_is_undone(codings, body):
    assert await post_for_encoded(codings, body) == ("", b"[1]", "")


@pytest.mark.slow
async def test_a_compressed_response_that_is_corrupt_or_too_large_is_an_error():
    assert "expected a body in gzip" in (await post_for_encoded([b"gzip"], b"[1]"))[2]
    large = gzip.compress(gzip.compress(bytes(4 * REQUEST_BYTES_MAX), compresslevel=0))
    assert "expected a response of at most" in (await post_for_encoded([b"gzip, gzip"], large))[2]
