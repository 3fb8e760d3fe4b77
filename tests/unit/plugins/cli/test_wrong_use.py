"""Wrong input is 2, an unreachable node 3: with one line that says what to do."""

import os
import socket
from base64 import urlsafe_b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer
from socketserver import BaseRequestHandler, TCPServer
from threading import Thread

import pytest
from command_line import reference

USAGE = {
    ("memebrs",): "Did you mean 'members'?",
    ("state", "gte"): "Did you mean 'get'",
    ("members", "--nope"): "No such option: --nope",
    ("members", "--api", "ftp://host"): "expected a URL such as http://HOST:8080, got 'ftp://host'",
    ("members", "--api", "http://host:port"): "expected a URL such as",
    ("members", "--token", "two words"): "expected printable ASCII without spaces",
    ("members", "--status", "dead"): "'dead' is not one of",
    ("members", "--output", "yaml"): "'yaml' is not one of",
    ("members", "--watch", "0"): "greater than or equal to 0.1",
    ("state", "get"): "Missing argument 'KEY'",
    ("state", "get", ""): "expected a key, got an empty one",
    ("state", "get", "\udcff"): "expected UTF-8, got other bytes",
    ("state", "list", "\udcfe"): "expected UTF-8, got other bytes",
    ("state", "put", "k"): "Missing argument 'VALUE'",
    ("state", "get", "k", "--scope", "galaxy"): "'galaxy' is not one of",
    ("state", "get", "k", "--consistency", "strong"): "'strong' is not one of",
    ("discover", "s", "--near", "north"): "expected LAT,LON within -90..90 and -180..180 degrees, got 'north'",
    ("discover", "s", "--near", "91,0"): "got '91,0'",
    ("discover", "s", "--limit", "0"): "greater than or equal to 1",
    ("routes", "t", "--policy", "scenic"): "'scenic' is not one of",
    ("propose", "k", "1", "--timeout", "301"): "less than or equal to 300",
    ("vote", "p", "maybe"): "'maybe' is not one of",
    ("request", "s"): "Missing argument 'DATA'",
    ("request", "s", "1", "--timeout", "0"): "greater than or equal to 0.001",
    ("clusters", "register", "c"): "Missing option '--service'",
    ("clusters", "register", "c", "--service", "s", "--tag", "a"): "expected NAME=VALUE, got 'a'",
    ("clusters", "register", "c", "--service", "s", "--capacity", "0"): "--capacity",
    ("clusters", "heartbeat", "c", "--load", "-1"): "greater than or equal to 0",
    ("run", "--backend", "curio"): "expected one of asyncio, trio, got 'curio'",
    ("doctor", "--without", "us", "--without", "eu"): "expected one node, zone or region at a time, got 'us', 'eu'",
    ("doctor", "--without", ""): "expected one node, zone or region at a time, got ''",
    ("validate",): "Missing argument 'FILE'",
}

ASKING = [
    ("security", "status"),
    ("invite", "--replace", "hub"),
    ("status",), ("health",), ("members",), ("topology",), ("routes", "t"), ("events",), ("events", "--follow"),
    ("state", "get", "k"), ("state", "put", "k", "1"), ("state", "delete", "k"), ("state", "list"),
    ("state", "watch", "k"), ("propose", "k", "1"), ("proposals",), ("locks",), ("queues",), ("vote", "p", "no"),
    ("instances", "list"), ("instances", "register", "c", "--service", "s"), ("clusters", "list"),
    ("clusters", "register", "c", "--service", "s"), ("clusters", "deregister", "c"), ("clusters", "heartbeat", "c"),
    ("services",), ("discover", "s"), ("request", "s", "1"), ("trace", "s"), ("publish", "t", "1"), ("subscribe", "t"),
    ("drain",), ("resume",), ("doctor",), ("shutdown", "--yes"), ("reload",), ("config",), ("members", "--watch"),
    ("serve", "s", "sh"), ("top",), ("backup", "-"), ("recover", "--yes"),
    ("strategy", "list"), ("record", "save", os.devnull), ("force-leave", "n"),
]  # fmt: skip


@pytest.mark.slow_except_first
@pytest.mark.parametrize("args", USAGE, ids=" ".join)
def test_wrong_usage_says_what_was_expected(cli, args):
    result = cli(*args)
    assert (result.exit_code, result.stdout) == (2, "")
    assert USAGE[args] in " ".join(result.stderr.split())


def test_a_password_in_the_url_is_refused_and_not_shown(cli):
    result = cli("members", "--api", "http://me:secret@host")
    assert result.exit_code == 2
    assert "use --token" in " ".join(result.stderr.split())
    assert "secret" not in result.stderr


@pytest.mark.slow_except_first
@pytest.mark.parametrize("args", ASKING, ids=" ".join)
def test_a_node_that_is_not_there_is_3_and_named(cli, args):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # bound and not listening: refused, and nobody else takes it
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        result = cli(*args, "--api", url)
    assert (result.exit_code, result.stdout) == (3, "")
    assert result.stderr.startswith(f"mpreg: cannot reach {url}: ")
    assert result.stderr.count("\n") == 1


def test_every_verb_that_asks_a_node_is_among_those_tried():
    assert {args[0] for args in ASKING} == set(reference.names()) - {
        "auth",
        "init",
        "join",  # it takes a URL and a join token instead
        "run",
        "demo",
        "simulate",
        "network-test",
        "replay",
        "rolling-update",
        "restore",  # it reads its file first
        "validate",
        "plugins",
        "token",
        "keys",
        "tls",
    }


class Stranger(BaseHTTPRequestHandler):
    """A web server that is no node."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<h1>hello</h1>")

    do_POST = do_PUT = do_DELETE = do_GET

    def log_message(self, format, *args):
        """Quietly."""


@pytest.fixture(scope="module")
def stranger():
    with HTTPServer(("127.0.0.1", 0), Stranger) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("args", [("status",), ("drain",), ("events",), ("subscribe", "t")], ids=" ".join)
def test_a_server_that_is_no_node_is_3(cli, stranger, args):
    result = cli(*args, "--api", stranger)
    assert (result.exit_code, result.stdout) == (3, "")
    assert "expected the response of an mpreg node, got status 200 with text/html" in result.stderr


@pytest.mark.slow
def test_the_url_may_come_from_the_environment_and_a_flag_is_stronger(cli, api, stranger, monkeypatch):
    monkeypatch.setenv("MPREG_API", stranger)
    assert cli("status").exit_code == 3
    assert cli("status", "--api", api).exit_code == 0
    assert cli("status", "--api", f"{api}/").exit_code == 0


def status_of_a_server_that_closes(cli, scheme, reply, *options):
    class Handler(BaseRequestHandler):
        def handle(self):
            self.request.recv(65536)
            self.request.sendall(reply)

    with TCPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.handle_request, daemon=True).start()
        return cli("status", "--api", f"{scheme}://127.0.0.1:{server.server_address[1]}", *options)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("claims", [b'{"exp": 1}', b'{"exp": 1e12}', b'{"exp": "1"}', b"{}", b"[]", b"\xff"])
def test_a_broken_connection_names_the_token_only_if_it_has_expired(cli, claims):
    token = f"head.{urlsafe_b64encode(claims).decode().rstrip('=')}.signature"
    result = status_of_a_server_that_closes(cli, "http", b"", "--token", token)
    assert (result.exit_code, "the token has expired" in result.stderr) == (3, claims == b'{"exp": 1}')


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("scheme", "reply", "reason"),
    [("http", b"", "the connection broke"), ("https", b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak TLS")],
    ids=["port", "scheme"],
)
def test_a_wrong_port_or_scheme_is_3_with_advice(cli, scheme, reply, reason):
    result = status_of_a_server_that_closes(cli, scheme, reply)
    assert result.exit_code == 3
    assert reason in result.stderr
    assert "listen_port and the right scheme" in result.stderr
