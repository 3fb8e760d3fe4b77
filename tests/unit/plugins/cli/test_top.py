"""The live screen: what fits on it, and how it bears with a node that is away."""

import io
import os
import pty
import re
import select
import signal
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest
from rich.console import Console

from mpreg_cli.federation import members_of
from mpreg_cli.top import Picture

DEADLINE_S = 30.0
CODES = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]")


def node(name, status="alive", tier="cluster"):
    return {"id": name, "tier": tier, "region": "eu", "version": "1", "status": status, "since": 0.0, "draining": False}


def finding(number):
    return {"severity": "critical", "what": f"hub {number} is dead", "since": 0.0}


def answer(nodes=(), findings=(), ok=(0, 20), failed=(0, 0)):
    requests = {
        "begin": 0.0,
        "step": 10.0,
        "ok": [*ok],
        "failed": [*failed],
        "half_ms": [None, 2.0],
        "most_ms": [None, 9.5],
    }
    seen = {"node": "hub", "federation": "shop", "at": 0.0, "nodes": [*nodes], "findings": [*findings]}
    return {**seen, "requests": requests}


def lines(picture, height=24):
    terminal = Console(file=io.StringIO(), width=80, height=height, force_terminal=True, color_system=None)
    rendered = terminal.render_lines(picture, terminal.options.update(height=height))
    return ["".join(part.text for part in line).rstrip() for line in rendered]


def test_a_thousand_nodes_and_many_findings_fit_on_a_small_screen():
    nodes = [node(f"n{number}", "failed" if number == 777 else "alive") for number in range(1_000)]
    shown = lines(Picture(answer(nodes, map(finding, range(30)))))
    assert len(shown) == 24
    assert max(map(len, shown)) <= 80
    assert "1 failed, 999 alive" in shown[0]
    assert next(line for line in shown if "is dead" in line).startswith("critical  hub 0 is dead (for ")
    assert "and 23 more; `mpreg doctor` shows all, and what to do" in shown
    assert shown[shown.index(next(line for line in shown if line.startswith("NODE"))) + 1].startswith("n777")
    assert re.fullmatch(r"and \d+ alive", shown[-1])


def test_the_requests_of_the_last_seconds_are_told():
    shown = lines(Picture(answer(ok=(5, 15), failed=(0, 5))))
    assert "2.0 requests a second began at hub, 25.0 % fail" in shown
    assert "half took up to 2.00 ms, 99 of 100 up to 9.50 ms" in shown
    assert "No requests began at hub in the last 10 s." in lines(Picture(answer(ok=(5, 0))))
    assert "No requests began at hub of late." in lines(Picture(answer(ok=(0, 0))))


def test_a_node_whose_hub_is_silent_is_unknown_since_the_hub_last_told_of_it():
    pool = {"id": "p", "at": time.time() - 60, "seen_by": "hub", "members": [node("n1")]}
    assert members_of([pool])["n1"] == node("n1", "unknown") | {"since": pool["at"]}


@pytest.mark.parametrize(("left_s_ago", "shown"), [(90, ["n1"]), (30, [])])
def test_a_node_that_moved_is_shown_if_its_hub_is_silent_and_one_that_stopped_is_not(left_s_ago, shown):
    now = time.time()
    silent = {"id": "home", "at": now - 60, "seen_by": "hub", "members": [node("n1")]}
    gone = node("n1", "left") | {"since": now - left_s_ago}
    other = {"id": "other", "at": now, "seen_by": "hub-2", "members": [gone]}
    first = {"id": "first", "at": now, "seen_by": "hub-3", "members": [node("n1", "left") | {"since": now - 120}]}
    assert [*members_of([silent, other, first])] == [*members_of([first, other, silent])] == shown


class Hub:
    """A node that answers what the screen asks for, until it is closed."""

    def __init__(self, port=0):
        step = {"ok": [0], "failed": [0], "half_ms": [None], "most_ms": [None], "begin": 0.0, "step": 10.0}
        pool = {"id": "p", "at": time.time() + 3600, "seen_by": "hub", "members": [node("hub", tier="global")]}
        answers = {
            "/api/status": {"node": {"id": "hub", "federation": "shop"}},
            "/api/traffic": step,
            "/api/federation": {"pools": [pool]},
            "/api/doctor": {"findings": []},
        }

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                content = msgspec.json.encode(answers[self.path])
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, format, *args):
                """Quietly."""

        self.server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self.port = self.server.server_port
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()


@pytest.fixture
def screen():
    """`screen(port)` starts `mpreg top` in a terminal of 80x24; `until(text)` reads on until it shows a text."""
    running = []

    def start(port):
        near, far = pty.openpty()
        size = {"COLUMNS": "80", "LINES": "24", "TERM": "xterm"}
        env = os.environ | size | {"MPREG_API": f"http://127.0.0.1:{port}"}
        command = [sys.executable, "-m", "mpreg_cli", "top"]
        process = subprocess.Popen(command, env=env, stdin=far, stdout=far, stderr=subprocess.PIPE)
        os.close(far)
        running.append((near, process))

        def until(text):
            seen, end = "", time.monotonic() + DEADLINE_S
            while text not in CODES.sub("", seen):
                assert time.monotonic() < end, seen
                if select.select([near], [], [], 0.1)[0]:
                    seen += os.read(near, 65536).decode(errors="replace")

        return process, until

    yield start
    for near, process in running:
        process.kill()
        process.communicate()
        os.close(near)


@pytest.mark.slow
def test_it_goes_on_when_its_node_comes_back_and_ends_with_ctrl_c(screen):
    hub = Hub()
    process, until = screen(hub.port)
    until("shop, as hub sees it")
    hub.close()
    until("hub does not answer since")
    hub = Hub(hub.port)
    until("1 alive" + " " * 39 + "\r\n" + " " * 80)  # the line of the trouble is empty again
    process.send_signal(signal.SIGINT)
    assert process.wait(DEADLINE_S) == 130
    assert process.stderr.read() == b""
    hub.close()
