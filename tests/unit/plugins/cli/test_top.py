"""The live screen: what fits on it, and how it bears with a node that is away."""

import io
import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
import termios
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest
from rich.console import Console

from mpreg_cli.common.federation import members_of
from mpreg_cli.inspect.top import Picture

DEADLINE_S = 30.0
HEALTHY = "No problems found, as far as this node knows."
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


@pytest.mark.slow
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


def test_a_tiny_screen_shows_the_number_of_findings_and_the_header():
    nodes = [node(f"n{number}") for number in range(50)]
    picture = Picture(answer(nodes, map(finding, range(30))))
    terminal = Console(file=io.StringIO(), width=80)
    shown = [line.plain for line in picture.__rich_console__(terminal, terminal.options.update(height=2))]
    assert "and 30 more; `mpreg doctor` shows all, and what to do" in shown
    assert shown[-2].startswith("NODE")
    assert shown[-1] == "and 50 alive"


def test_the_requests_of_the_last_seconds_are_told():
    shown = lines(Picture(answer(ok=(5, 15), failed=(0, 5))))
    assert "2.0 requests/s from hub, 25.0 % errors" in shown
    assert "p50 2.00 ms, p99 9.50 ms" in shown
    assert "No requests from hub in the last 10 s." in lines(Picture(answer(ok=(5, 0))))
    assert "No recent requests from hub." in lines(Picture(answer(ok=(0, 0))))


def test_stale_data_shows_nothing_as_healthy():
    text = "\n".join(lines(Picture(answer([node("n1")]), is_stale=True)))
    assert "hub is unreachable" in text
    assert "1 unknown" in text
    assert not re.search("No problems|alive|requests/s", text)


@pytest.mark.parametrize("status", ["suspect", "unknown", "failed"])
def test_a_node_in_doubt_is_reported_before_there_is_a_finding(status):
    shown = lines(Picture(answer([node("n1"), node("n2", status)])))
    assert f"No findings yet, but not all nodes are healthy: 1 {status}" in shown
    assert HEALTHY not in shown
    assert HEALTHY in lines(Picture(answer([node("n1")])))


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
            "/api/doctor/tolerance": {"tolerated": {}, "losses": [], "unchecked": []},
        }

        running = self.running = threading.Event()
        """While it is clear, the node hangs."""
        running.set()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                running.wait()
                content = msgspec.json.encode(answers[self.path])
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, format, *args):
                """Quietly."""

        self.server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self.server.handle_error = lambda *_: None  # a client that gave up on the hung node
        self.port = self.server.server_port
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.running.set()
        self.server.shutdown()
        self.server.server_close()


class Screen:
    """A command in a pseudo-terminal of 80x24."""

    def __init__(self, port, *words):
        self.near, self.far = pty.openpty()
        self.mode = termios.tcgetattr(self.far)
        env = os.environ | {"COLUMNS": "80", "LINES": "24", "TERM": "xterm", "MPREG_API": f"http://127.0.0.1:{port}"}
        command = [sys.executable, "-m", "mpreg_cli", *words]
        self.process = subprocess.Popen(command, env=env, stdin=self.far, stdout=self.far, stderr=subprocess.PIPE)

    def until(self, text):
        """Read until new output has the text, with or without its escape codes. Returns that output."""
        seen, end = "", time.monotonic() + DEADLINE_S
        while text not in seen and text not in CODES.sub("", seen):
            assert time.monotonic() < end, seen
            if select.select([self.near], [], [], 0.1)[0]:
                seen += os.read(self.near, 65536).decode(errors="replace")
        return seen

    def exit_code(self):
        """Wait for the exit, and check that the terminal is restored."""
        self.until("\x1b[?1049l")  # leaves the alternate screen
        code = self.process.wait(DEADLINE_S)
        assert termios.tcgetattr(self.far) == self.mode
        assert self.process.stderr.read() == b""
        return code

    def close(self):
        self.process.kill()
        self.process.communicate()
        os.close(self.near)
        os.close(self.far)


@pytest.mark.slow
def test_top_reports_a_dead_node_recovers_and_ends_on_ctrl_c():
    with closing(Hub()) as hub, closing(Screen(hub.port, "top")) as screen:
        screen.until(HEALTHY)
        hub.close()
        screen.until("hub is unreachable")
        assert HEALTHY not in screen.until("hub is unreachable")  # the next frame
        with closing(Hub(hub.port)):
            screen.until(HEALTHY)
            screen.process.send_signal(signal.SIGINT)
            assert screen.exit_code() == 130


@pytest.mark.slow
def test_top_reports_a_hung_node_and_ends_on_q_meanwhile():
    with closing(Hub()) as hub, closing(Screen(hub.port, "top")) as screen:
        screen.until(HEALTHY)
        assert termios.tcgetattr(screen.far) != screen.mode
        hub.running.clear()
        screen.until("hub is unreachable")
        os.write(screen.near, b"q")
        assert screen.exit_code() == 0


@pytest.mark.slow
def test_top_ends_on_q_before_the_first_response():
    with closing(Hub()) as hub:
        hub.running.clear()
        with closing(Screen(hub.port, "top")) as screen:
            screen.until("Waiting for http://127.0.0.1")
            os.write(screen.near, b"q")
            assert screen.exit_code() == 0


@pytest.mark.slow
def test_top_exits_with_3_if_no_node_listens():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with closing(Screen(unused.getsockname()[1], "top")) as screen:
            assert screen.process.wait(DEADLINE_S) == 3
            assert b"connection refused" in screen.process.stderr.read()
            assert termios.tcgetattr(screen.far) == screen.mode


@pytest.mark.slow
def test_top_restores_the_terminal_on_sigterm():
    with closing(Hub()) as hub, closing(Screen(hub.port, "top")) as screen:
        screen.until(HEALTHY)
        screen.process.terminate()
        assert screen.exit_code() == 143


@pytest.mark.slow
@pytest.mark.parametrize("fault", [Hub.close, lambda hub: hub.running.clear()], ids=["dead", "hung"])
def test_a_watch_replaces_its_last_result_while_the_node_does_not_respond(fault):
    with closing(Hub()) as hub, closing(Screen(hub.port, "doctor", "--watch", "0.2")) as screen:
        screen.until(HEALTHY)
        fault(hub)
        screen.until("its state is unknown")
        assert HEALTHY not in screen.until("its state is unknown")  # the next frame
