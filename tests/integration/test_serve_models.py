"""`mpreg serve --openai` and its ordinary options, with a server that abandons its work at SIGTERM."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx2
import pytest
from free_ports import free_ports

from mpreg_cli.services.serve.http_server import HEARTBEAT_S, TTL_S
from mpreg_node.security.jwt import LEEWAY_S, Tokens

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]

MPREG, SECRET = (sys.executable, "-m", "mpreg_cli"), "5f1c9a7e" * 8

SERVER = """
import http.server, json, os, time

class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *arguments):
        pass

    def respond(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self):
        if self.path == "/health":
            return self.respond(503 if os.path.exists("loading") else 404, "Loading model")
        self.respond(200, {"data": [{"id": "Org/a"}]})

    do_HEAD = do_GET

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        open("began", "w").close()
        while os.path.exists("held"):
            time.sleep(0.05)
        self.respond(200, self.headers["Host"])

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


class Site:
    """A hub with tokens and a gateway, and one wrapper, whose token is in a file."""

    def __init__(self, tools, folder):
        self.folder, self.until, self.wrapper = folder, tools.until, None
        gateway, self.port = free_ports(2)
        config = tools.guide_config(
            "hub",
            "global",
            "eu",
            network={"listen_host": "127.0.0.1"},
            security={"authentication": {"method": "jwt", "secret_key": SECRET}},
            plugins={"options": {"gateway": {"port": gateway, "routes": ["openai", "path"]}}},
        )
        self.hub = tools.node(folder, config, ports=tools.free_ports())
        self.until(self.hub.start().answers, 40, "the hub serves")
        self.until(lambda: self.hub.ask("GET", "/readyz")[0] == 200, 40, "its gateway listens")
        self.url, self.headers = f"http://127.0.0.1:{gateway}", {"Authorization": f"Bearer {token(3_600)}"}
        self.env = {
            **os.environ,
            "MPREG_HUBS": f"127.0.0.1:{self.hub.ports['routing_port']}",
            "MPREG_API": self.hub.address("listen_port"),
            "MPREG_TOKEN_FILE": str(folder / "token"),
        }
        self.renew(3_600)

    def renew(self, seconds, role="operator"):
        (self.folder / "token").write_text(token(seconds, role))

    def start(self, *options, stderr=None):
        command = ("serve", "llm", "--port", str(self.port), *options, "--", sys.executable, "-c", SERVER)
        with (self.folder / "log").open("w") as log:
            self.wrapper = subprocess.Popen((*MPREG, *command), cwd=self.folder, env=self.env, stderr=stderr or log)

    def says(self, text):
        log = (self.folder / "log").read_text
        self.until(lambda: text in log(), 40, log)

    def post(self, path="/v1/chat/completions"):
        return httpx2.post(self.url + path, json={"model": "Org/a"}, headers=self.headers, trust_env=False, timeout=50)

    def until_served(self, *path):
        self.until(lambda: self.post(*path).is_success, 30, "the gateway reaches the server")

    @contextmanager
    def held_response(self):
        """Yield the future of a response that runs until the file `held` is removed."""
        self.until_served("/llm/")
        (self.folder / "began").unlink()
        (self.folder / "held").touch()
        with ThreadPoolExecutor() as threads:
            running = threads.submit(self.post, "/llm/")
            self.until((self.folder / "began").exists, 30, "the response runs")
            yield running


def token(seconds, role="operator"):
    return Tokens("mpreg", secret=SECRET).issue("gpu", role, int(time.time()), seconds)


@pytest.fixture
def site(tools, tmp_path):
    site = Site(tools, tmp_path)
    yield site
    if site.wrapper is not None:
        site.wrapper.kill()
        site.wrapper.wait()


def test_a_server_is_registered_once_it_has_loaded_and_its_response_is_shown_meanwhile(site):
    (site.folder / "loading").touch()
    site.start("--openai")
    site.says('/health; it responds with 503 "Loading model"')
    assert site.post().status_code == 404
    (site.folder / "loading").unlink()
    site.says("serving llm (Org/a) at hub")
    site.until_served()
    assert site.post().json() == f"127.0.0.1:{site.port}"


@pytest.mark.parametrize(
    ("options", "ends"), [(["--openai"], True), (["--drain-timeout", "50"], True), (["--drain-timeout", "0.5"], False)]
)
def test_a_running_response_ends_before_the_server_gets_sigterm_within_the_drain_timeout(site, options, ends):
    site.start(*options)
    with site.held_response() as running:
        site.wrapper.terminate()
        site.says("open connections: 1 (from 127.0.0.1:")
        if ends:
            (site.folder / "held").unlink()
        assert (running.result().status_code, site.wrapper.wait(30)) == (200 if ends else 502, 0)


@pytest.mark.timeout(120)
def test_a_response_ends_although_the_reader_of_the_log_has_gone(site):
    site.start("--drain-timeout", "50", stderr=subprocess.PIPE)
    with site.held_response() as running:
        site.wrapper.stderr.close()  # as `tee` does at Ctrl-C
        site.wrapper.terminate()
        site.until(lambda: os.readlink(f"/proc/{site.wrapper.pid}/fd/2") == os.devnull, 30, "it has begun to drain")
        (site.folder / "held").unlink()
        assert (running.result().status_code, site.wrapper.wait(30)) == (200, 0)


def test_a_model_server_outlasts_its_token_and_deregisters_with_a_renewed_one(site):
    site.renew(8 - LEEWAY_S)
    site.start("--openai")
    site.says("cannot renew its registration")
    expired = time.monotonic()
    while time.monotonic() < expired + TTL_S + HEARTBEAT_S:
        assert site.post().is_success
    site.renew(8 - LEEWAY_S, "viewer")
    site.says("needs the role operator")
    assert site.post().is_success
    (site.folder / "log").write_text("")
    site.renew(3_600)
    site.says("serving llm")
    site.wrapper.terminate()
    assert site.wrapper.wait(30) == 0
    assert httpx2.get(f"{site.url}/v1/models", headers=site.headers, trust_env=False).json()["data"] == []


@pytest.mark.timeout(120)
def test_a_token_that_expires_while_the_model_loads_stops_nothing_but_a_wrong_one_does(site):
    site.renew(-3_600)
    site.start("--openai")
    assert site.wrapper.wait(30) == 1
    (site.folder / "loading").touch()
    site.renew(8 - LEEWAY_S)
    site.start("--openai")
    site.says("Loading model")
    (site.folder / "loading").unlink()
    site.says("the server keeps running")
    site.renew(3_600)
    site.until_served()


def test_a_running_server_is_registered_by_the_base_url_of_its_clients(site):
    env = {"PORT": str(site.port)}
    site.wrapper = subprocess.Popen((sys.executable, "-c", SERVER), cwd=site.folder, env=env, stderr=subprocess.DEVNULL)
    command = (*MPREG, "instances", "register", "gpu", "--service", "llm", "--openai", "--response-timeout", "30")
    refused = subprocess.run(command, env=site.env, capture_output=True, text=True, check=False)
    assert (refused.returncode, "expected one URL" in refused.stderr) == (2, True)
    printed = subprocess.check_output((*command, "--endpoint", f"http://127.0.0.1:{site.port}/v1"), env=site.env)
    assert json.loads(printed)["proxy"] == {"rewrite_host": True, "response_timeout": 30, "busy_on_503": True}
    site.until_served()
