"""Plain requests, which are answered without h11. Of each it must understand the same as h11, or leave it to h11."""

import h11
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from mpreg_admin_http import plain

PUT = b"PUT /api/state/k?scope=pool HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}"


def as_h11(data):
    """What h11 makes of the same bytes; None if it refuses them, or if something is missing or follows."""
    connection = h11.Connection(h11.SERVER)
    connection.receive_data(data)
    try:
        request, body = connection.next_event(), b""
        while type(event := connection.next_event()) is h11.Data:
            body += event.data
    except h11.RemoteProtocolError:
        return None
    if type(event) is not h11.EndOfMessage or connection.trailing_data[0]:
        return None
    return request.method, request.target, list(request.headers), body


def read(data):
    found = plain.read(data)
    return found and (*found[:2], list(found[2].raw), found[3])


def test_method_target_headers_and_body_are_read():
    assert plain.read(PUT)[2].by_name == {"host": "localhost", "content-length": "2"}
    assert read(PUT) == (
        b"PUT",
        b"/api/state/k?scope=pool",
        [(b"host", b"localhost"), (b"content-length", b"2")],
        b"{}",
    )


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"PUT", b"PATCH"),
        (b"HTTP/1.1", b"HTTP/1.0"),
        (b"/api", b"http://localhost/api"),
        (b"Host: localhost\r\n", b""),
        (b"Host", b"Host: other\r\nHost"),
        (b"Host", b"Host "),
        (b"Host", b" folded: yes\r\nHost"),
        (b"Host", b"a: b\nHost"),
        (b"Host", b"a: \0\r\nHost"),
        (b"Host", b"Content-Length: 2\r\nHost"),
        (b"Host", b"Transfer-Encoding: chunked\r\nHost"),
        (b"Host", b"Expect: 100-continue\r\nHost"),
        (b"Host", b"Connection: close\r\nHost"),
        (b"Host", b"Connection: upgrade\r\nUpgrade: h2c\r\nHost"),
        (b"Length: 2", b"Length: +2"),
        (b"Length: 2", b"Length: \xb2"),
        (b"Length: 2", b"Length: 3"),
        (b"Length: 2", b"Length: 1"),
        (b"localhost", b"l" * 20_000),
        (b"{}", b"{"),
        (b"{}", b"{}GET / HTTP/1.1\r\n\r\n"),
    ],
)
def test_a_request_that_is_not_plain_is_left_to_h11(old, new):
    assert plain.read(PUT.replace(old, new, 1)) is None


def test_only_short_headers_are_remembered():
    long = PUT.replace(b"localhost", b"l" * plain.REMEMBERED_BYTES_MAX)
    assert plain.read(PUT)[2] is plain.read(PUT.replace(b"/k", b"/other"))[2]
    assert plain.read(long)[2] is not plain.read(long)[2]


LINES = [
    b"host: a",
    b"HOST:b",
    b"content-length: 1",
    b"Content-Length:0",
    b"connection: Keep-Alive",
    b"te: x",
    b"a:  b  ",
]
PIECES = [*LINES, b"\r\n", b"\r\n\r\n", b"\n", b"\r", b"GET / HTTP/1.1", b" ", b":", b"\t", b"x", b"\x80", b"\0"]


@given(st.lists(st.sampled_from(PIECES), max_size=8).map(b"".join))
@example(b"connection: Keep-Alive\r\na:  b  \r\nx:\r\n\xe9:\r\n")
@example(b"content-length: 1\r\n\r\nx")
def test_h11_understands_the_same(end):
    data = b"GET /a?b HTTP/1.1\r\nhost: a\r\n" + end
    found = read(data)
    assert found is None or found == as_h11(data)


@pytest.mark.parametrize("status", [204, 304])
def test_an_answer_without_a_body_has_no_chunks(status):
    assert b"chunked" not in plain._begin(status, ((b"etag", b"x"),))[0]


def test_no_header_can_begin_another_one():
    with pytest.raises(AssertionError):
        plain._begin(200, ((b"where", b"a\r\nset-cookie: b"),))
