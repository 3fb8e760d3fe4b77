"""A verb that goes on bears with a node that restarts; answers that are no become exit codes."""

import json
import socket
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler

import pytest

from mpreg_cli.common import poll as reading
from mpreg_cli.common.http import NodeHttp, Unreachable
from mpreg_cli.common.poll import LOST_S, RETRY_S, ReconnectPolicy

GONE = Unreachable("cannot reach it")


@pytest.fixture
def clock(monkeypatch):
    """The time, in a list, that sleeping moves on."""
    now = [100.0]
    monkeypatch.setattr(reading.time, "monotonic", lambda: now[0])
    monkeypatch.setattr(reading.time, "sleep", lambda seconds: now.__setitem__(0, now[0] + seconds))
    return now


def test_a_node_that_never_answered_is_given_up_at_once(clock):
    with pytest.raises(Unreachable):
        ReconnectPolicy().lost(GONE)
    assert clock == [100.0]


def test_a_node_that_answered_is_waited_for(clock, capsys):
    patience = ReconnectPolicy()
    patience.heard()
    for _ in range(int(LOST_S / RETRY_S)):
        patience.lost(GONE)
    with pytest.raises(Unreachable):
        patience.lost(GONE)
    assert capsys.readouterr().err == f"mpreg: cannot reach it; retrying for {LOST_S:.0f} s more\n"


def test_a_node_that_comes_back_has_the_whole_time_again(clock, capsys):
    patience = ReconnectPolicy()
    for _ in range(3):
        patience.heard()
        patience.lost(GONE)
        clock[0] += LOST_S - 2 * RETRY_S
        patience.lost(GONE)
    patience.heard()
    assert capsys.readouterr().err.count("mpreg: the node is reachable again\n") == 3


PROPOSAL = {
    "id": "n-1", "key": "k", "value": 1, "proposer": "n", "votes": {}, "needed": 1, "voters": 2, "created": 1.0,
    "decided": 2.5,
}  # fmt: skip


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("status", "args", "code"),
    [
        ("committed", (), 0),
        ("rejected", (), 1),
        ("timeout", (), 1),
        ("pending", ("--no-wait",), 0),
    ],
)
def test_a_proposal_is_1_unless_it_was_committed(cli, canned, status, args, code):
    url, asked = canned(200, PROPOSAL | {"status": status})
    assert cli("propose", "k", "1", *args, "--api", url).exit_code == code
    assert asked[0].path == f"/api/consensus/proposals?wait={'false' if args else 'true'}"


def test_a_vote_is_sent_as_a_word(cli, canned):
    url, asked = canned(200, PROPOSAL | {"status": "pending"})
    assert cli("vote", "n/1", "no", "--api", url).exit_code == 0
    assert asked[0].path == "/api/consensus/proposals/n%2F1/votes"
    assert json.loads(asked[0].body) == {"vote": "no"}


@pytest.mark.slow
def test_the_token_is_sent_and_not_shown(cli, canned, monkeypatch):
    monkeypatch.setenv("MPREG_TOKEN", "s3cret")
    url, asked = canned(401, {"error": {"code": "unauthorized", "message": "expired", "where": "", "retryable": False}})
    result = cli("publish", "t", "1", "--api", url)
    assert asked[0].headers["authorization"] == "Bearer s3cret"
    assert (result.exit_code, result.stderr) == (1, "mpreg: unauthorized: expired; a retry will not help\n")


@pytest.mark.slow
def test_an_error_tells_where_and_what_may_have_happened(cli, canned):
    error = {"code": "timeout", "message": "no answer", "where": "hub-b", "retryable": True, "definite": False}
    url, _ = canned(504, {"error": error})
    result = cli("request", "s", "1", "--api", url)
    expected = "mpreg: timeout: no answer (hub-b); "
    expected += "the operation may have taken effect; retry only if the operation is idempotent\n"
    assert (result.exit_code, result.stderr) == (1, expected)


@pytest.mark.slow
@pytest.mark.parametrize(("method", "effect"), [("GET", ""), ("POST", "; the operation may have taken effect")])
def test_a_node_that_is_silent_may_have_done_what_it_was_asked_for_but_reading_does_nothing(method, effect):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        node = NodeHttp(f"http://127.0.0.1:{silent.getsockname()[1]}", "")
        with closing(node), pytest.raises(Unreachable) as error:
            node.call(method, "/api/status", timeout_s=0.05)
    assert str(error.value) == f"{node.url}: no response within 0.05 s{effect}"


def test_a_long_list_of_keys_is_read_page_by_page(cli, canned):
    entry = {"value": 1, "scope": "pool", "policy": "map", "revision": 1}
    pages = [
        {"entries": [entry | {"key": "a&b"}], "revision": 2, "next": "a&b"},
        {"entries": [entry | {"key": "c"}], "revision": 2, "next": None},
    ]
    url, asked = canned(200, *pages)
    result = cli("state", "list", "--scope", "pool", "--api", url)
    assert [found["key"] for found in json.loads(result.stdout)["entries"]] == ["a&b", "c"]
    assert [one.path for one in asked] == [
        "/api/state?prefix=&scope=pool",
        "/api/state?prefix=&scope=pool&after=a%26b",
    ]


def test_lost_events_and_a_stream_that_ends_too_soon_are_said(cli, canned):
    url, _ = canned(200, 'event: gap\ndata: {"lost": 7}\n\n')
    result = cli("events", "--api", url)
    assert (result.exit_code, result.stdout) == (3, "")
    assert result.stderr == (
        "mpreg: 7 events were lost: they arrived faster than they were read\n"
        f"mpreg: {url}: the node closed the stream\n"
    )


@pytest.mark.slow
def test_events_are_listed_although_the_node_responds_later_than_a_stream_may_be_quiet(cli, canned, monkeypatch):
    send_response = BaseHTTPRequestHandler.send_response
    monkeypatch.setattr(BaseHTTPRequestHandler, "send_response", lambda *it: time.sleep(0.7) or send_response(*it))
    happened = {"at": 0, "node": "n", "pool": "", "event": {"type": "StateChanged", "key": "k"}}
    url, _ = canned(200, f"id: e-1\ndata: {json.dumps(happened)}\n\n")
    assert json.loads(cli("events", "--api", url, "--output", "json").stdout) == happened


@pytest.mark.slow
def test_only_a_line_end_ends_a_line_of_a_stream(cli, canned):
    happened = {"at": 0, "node": "n", "pool": "", "event": {"type": "StateChanged", "key": "a\u2028b\x85c\x0cd"}}
    url, _ = canned(200, f"id: e-1\ndata: {json.dumps(happened, ensure_ascii=False)}\n\n")
    assert json.loads(cli("events", "--api", url, "--output", "json").stdout) == happened


def test_an_error_within_a_stream_is_said(cli, canned):
    error = {"code": "overloaded", "message": "too many subscribers", "where": "", "retryable": True}
    url, _ = canned(200, f"event: error\ndata: {json.dumps({'error': error})}\n\n")
    result = cli("subscribe", "t", "--api", url)
    assert (result.exit_code, result.stderr) == (1, "mpreg: overloaded: too many subscribers; a retry may succeed\n")


@pytest.mark.parametrize(
    ("args", "expected"), [(("1e999",), "finite numbers"), (("1", "--ttl", "nan"), "finite"), (("\udcff",), "UTF-8")]
)
def test_a_value_that_json_lacks_is_named_and_not_sent(cli, canned, args, expected):
    url, asked = canned(200, {})
    refused = cli("state", "put", "k", *args, "--api", url)
    assert (refused.exit_code, expected in refused.stderr, asked) == (1, True, [])
