"""Headers, tags and keys outside of Python: in the HTTP API, at an application's endpoint and on the command line."""

import json
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import httpx2
import pytest

from mpreg.sync import Client
from mpreg_cli.services.subscribe import line

pytestmark = pytest.mark.integration

TRACE = f"00-{'1' * 32}-{'2' * 16}-01"


class Mirror(BaseHTTPRequestHandler):
    """Its reply has the fields of the request. Its payload has the fields to respond with, in Latin-1."""

    def do_POST(self):
        self.send_response_only(200)
        for name, value in json.loads(self.rfile.read(int(self.headers["content-length"]))) or ():
            self.send_header(name, value)
        self.send_header("content-type", "application/json")
        self.end_headers()
        fields = {
            name.lower(): ",".join(self.headers.get_all(name)).encode("latin-1").decode() for name in self.headers
        }
        self.wfile.write(json.dumps(fields).encode())


@pytest.fixture(scope="module")
def hub(module_tools, tmp_path_factory):
    config = module_tools.guide_config("hub", "global", "eu", network={"listen_host": "127.0.0.1"})
    hub = module_tools.node(tmp_path_factory.mktemp("hub"), config, ports=module_tools.free_ports())
    module_tools.until(hub.start().answers, 40, "it serves")
    with HTTPServer(("127.0.0.1", 0), Mirror) as server:
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        for version in "123":
            url = f"http://127.0.0.1:{server.server_port}/{version}"
            instance = {"id": f"m{version}", "services": ["mirror"], "endpoints": [url], "tags": {"version": version}}
            assert hub.ask("POST", "/api/registry/clusters", instance)[0] < 300
        yield hub
        server.shutdown()


@pytest.fixture(scope="module")
def http(hub):
    with httpx2.Client(base_url=hub.address("listen_port"), trust_env=False, timeout=20) as http:
        yield http


def ask(http, fields=(), **body):
    return http.post("/api/requests", json={"service": "mirror", **body}, headers=fields).json()


@pytest.mark.slow
def test_headers_and_trace_context_reach_an_application(http):
    fields = [("traceparent", TRACE), ("tracestate", "a=1"), ("baggage", "b=2"), ("baggage", "c=3"), ("cookie", "x")]
    fields += [("X-Mpreg-Header-City", "Köln".encode()), ("x-mpreg-header-tenant", "loses")]
    usual, seen = ask(http)["payload"], ask(http, fields, headers={"Tenant": "東京", "empty": ""})["payload"]
    assert {name: seen[name] for name in seen.keys() - usual.keys()} == {
        "traceparent": TRACE,
        "tracestate": "a=1",
        "baggage": "b=2,c=3",
        "x-mpreg-header-city": "Köln",
        "x-mpreg-header-tenant": "東京",
        "x-mpreg-header-empty": "",
    }


@pytest.mark.slow
def test_an_application_sets_the_headers_of_the_reply_and_none_of_the_http_response(http):
    fields = [("X-Mpreg-Header-Set-Cookie", "ö".encode().decode("latin-1")), ("x-mpreg-header-set-cookie", "b")]
    response = http.post("/api/requests", json={"service": "mirror", "payload": [*fields, ("etag", "1")]})
    assert response.json()["headers"] == {"set-cookie": "ö,b"}
    assert "set-cookie" not in response.headers
    assert "headers" not in ask(http)


def test_no_header_replaces_one_of_http_or_of_the_hub(http):
    names = ["host", "content-length", "transfer-encoding", "authorization", "x-mpreg-subject", "x-mpreg-service"]
    seen = ask(http, headers=dict.fromkeys(names, "forged"))["payload"]
    assert {name for name, value in seen.items() if "forged" in value} == {f"x-mpreg-header-{name}" for name in names}


@pytest.mark.parametrize(
    "headers",
    [
        {"a": "1\r\nhost: x"},
        {"a": "1\n"},
        {"a": "\0"},
        {"a: 1\r\nb": ""},
        {"baggage": "\r\n"},
        {"a": "x" * 9000},
        {"a": 1},
    ],
)
def test_a_header_that_http_cannot_carry_is_refused(http, headers):
    assert ask(http, headers=headers)["error"]["code"] == "invalid"
    assert http.post("/api/messages", json={"topic": "t", "headers": headers}).json()["error"]["code"] == "invalid"


@pytest.mark.slow_except_first
@pytest.mark.parametrize("value", [b"\xff", b"x" * 9000], ids=["no UTF-8", "too long"])
def test_an_unfit_field_fails_the_call_unless_it_is_trace_context(http, value):
    assert ask(http, [("x-mpreg-header-a", value)])["error"]["code"] == "invalid"
    assert "header" in ask(http, payload=[("x-mpreg-header-a", value.decode("latin-1"))])["error"]["message"]
    reply = ask(http, [("baggage", value), ("tracestate", "a=1")], payload=[("baggage", value.decode("latin-1"))])
    assert (reply["payload"]["tracestate"], "baggage" in reply["payload"], "headers" in reply) == ("a=1", False, False)


@pytest.mark.slow
def test_tags_and_keys_choose_the_instance(http):
    assert {ask(http, tags={"version": "2"})["instance"] for _ in range(6)} == {"m2"}
    assert len({ask(http, key="user-7")["instance"] for _ in range(6)}) == 1
    traced = http.post("/api/traces", json={"service": "mirror", "tags": {"version": "9"}}).json()
    assert traced["outcome"] == "no_route"


@pytest.mark.slow
def test_a_subscriber_gets_the_headers_of_a_message(hub, http, module_tools):
    with http.stream("GET", "/api/messages/stream?pattern=t") as stream:
        _, out, err = module_tools.mpreg("publish", "t", "1", "-H", "tenant=a=b", "--api", hub.address("listen_port"))
        assert "a=b" in out, err
        message = json.loads(next(it for it in stream.iter_lines() if it.startswith("data:"))[5:])
    assert line(message) == "t  1  from hub  tenant=a=b"


@pytest.mark.slow
def test_a_command_gets_the_headers_as_text(hub, module_tools):
    api = "--api", hub.address("listen_port")
    program = "sh", "-c", 'printf \'[%s, "%s", "%s"]\' "$MPREG_HEADERS" "$BAGGAGE" "$TRACEPARENT"'
    command = sys.executable, "-m", "mpreg_cli", "serve", "env", "--tag", "v=2", *api, "--", *program
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr.readline().startswith("serving")
            options = "--raw", "--tag", "v=2", "--key", "k", "-H", 'path=$(false) "', "-H", "baggage=a=1"
            _, out, err = module_tools.mpreg("request", "env", "1", *options, *api)
            assert json.loads(out or "0") == [{"path": '$(false) "', "baggage": "a=1"}, "a=1", ""], err
            with Client(f"127.0.0.1:{hub.ports['routing_port']}") as client:
                assert client.request("env", 1, trace=TRACE).payload[2] == TRACE
        finally:
            process.kill()
