"""A rolling update stops at the first problem, and the same command goes on from there."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from mpreg_cli.operate import drain_wait as emptying
from mpreg_cli.operate import rolling_update
from mpreg_cli.operate.progress import Progress
from mpreg_cli.operate.quorum_check import Pool, weak
from mpreg_cli.program.files import read_record


class Nodes:
    """The APIs of `a`, `b` and `c`, three voters of a pool. The update's command writes who restarts to `restarts`."""

    def __init__(self, folder):
        nodes = self
        self.restarts, self.begun = folder / "restarts", time.time() - 1000
        self.calls, self.reachable, self.ill = [], 3, set()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                _, name, path = self.path.split("/", 2)
                if self.command == "POST":
                    nodes.calls.append((name, path))
                body = json.dumps(nodes.answer(name, path)).encode()
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_GET

            def log_message(self, format, *args):
                """Quietly."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        Thread(target=self.server.serve_forever, args=(0.01,)).start()

    def order(self):
        return self.restarts.read_text().split() if self.restarts.exists() else []

    def answer(self, name, path):
        count = self.order().count(name)
        health = "degraded" if name in self.ill else "healthy"
        quorum = {"status": health, "details": {"global": {"needed": 2, "reachable": self.reachable}}}
        return {
            "api/status": {
                "node": {
                    "id": name,
                    "version": f"0.{count + 1}.0",
                    "uptime_seconds": time.time() - self.begun - 100 * count,
                    "state": "ready",
                },
                "pools": [],
            },
            "health": {"status": health, "checks": {"consensus_manager": quorum}},
            "api/consensus/status": {"pools": [{"pool": "global", "voters": ["a", "b", "c"]}]},
            "api/drain": {"state": "draining", "left": {}},
        }.get(path, {"state": "draining"})

    def file(self, command='echo "$NODE" >> restarts'):
        url = f"http://127.0.0.1:{self.server.server_port}"
        text = "".join(f"  {name}: {url}/{name}\n" for name in "abc")
        path = self.restarts.with_name("update.yaml")
        path.write_text(f"nodes:\n{text}command: {json.dumps(command)}\ntimeout: 0.3\n")
        return str(path)


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for module in (rolling_update, emptying):
        monkeypatch.setattr(module, "LOOK_S", 0.01)
    made = Nodes(tmp_path)
    yield made
    made.server.shutdown()
    made.server.server_close()


@pytest.mark.slow
@pytest.mark.parametrize("slow_path", ["api/status", "health"])
def test_a_slow_response_does_not_pass_for_a_restart(cli, nodes, slow_path):
    answer = nodes.answer

    def answer_slowly(name, path):
        body = answer(name, path)
        if nodes.order() and path == slow_path:
            time.sleep(1.1)
        return body

    nodes.answer = answer_slowly
    done = cli("rolling-update", nodes.file("echo another >> restarts"))
    assert "a: after 0.3 s, the command has not restarted it" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "before", "after", "updated"),
    [
        ("certificates", "degraded", "degraded", "abc"),
        ("backup", "degraded", "degraded", "abc"),
        ("backup", "healthy", "degraded", "a"),
        ("certificates", "degraded", "unhealthy", "a"),
        ("storage", "degraded", "degraded", "a"),
    ],
)
def test_what_was_only_overdue_before_does_not_stop_the_update(cli, nodes, check, before, after, updated):
    answer = nodes.answer

    def with_check(name, path):
        body, status = answer(name, path), after if name in nodes.order() else before
        if path == "health":
            body["status"], body["checks"][check] = status, {"status": status, "details": {"reasons": ["it is late"]}}
        return body

    nodes.answer = with_check
    done = cli("rolling-update", nodes.file())
    assert ("".join(nodes.order()), f"it is {after}: it is late" in done.stderr) == (updated, True)


@pytest.mark.slow
def test_each_node_is_drained_restarted_and_waited_for(cli, nodes, capfd):
    done = cli("rolling-update", nodes.file())
    assert done.exit_code == 0, done.stderr
    assert nodes.order() == ["a", "b", "c"]
    assert nodes.calls == [(name, "admin/drain") for name in "abc"]
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["a", "b", "c"]
    assert done.stdout.splitlines()[0].endswith("0.1.0 -> 0.2.0")
    assert not nodes.restarts.with_name("update.yaml.progress").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("left", "code", "said"),
    [({"requests": 2}, 1, "it timed out with 2 requests"), ({"clients": 1}, 0, "nothing took over 1 client")],
)
def test_an_incomplete_drain_is_reported(cli, nodes, monkeypatch, left, code, said):
    monkeypatch.setattr(emptying, "QUIET_S", 0)
    answer, file = nodes.answer, Path(nodes.file())
    nodes.answer = lambda name, path: {"left": left} if (name, path) == ("b", "api/drain") else answer(name, path)
    if not code:
        file.write_text(file.read_text().replace("timeout: 0.3", "timeout: 30"))
    done = cli("rolling-update", str(file))
    assert (done.exit_code, nodes.order()) == (code, ["a", "b", "c"])
    assert f"b  drain incomplete: {said}" in done.stderr
    assert ("the drain of b did not end within 0.3 s" in done.stderr) == bool(code)


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", "waits_for_catch_up: true"])
def test_a_node_that_still_fetches_keys_is_awaited(cli, nodes, key):
    answer, file = nodes.answer, Path(nodes.file())
    pools = [{"id": "global", "catch_up": {"done": 56, "total": 100, "unit": "keys"}}]

    def is_behind_after_its_restart(name, path):
        return answer(name, path) | ({"pools": pools} if path == "api/status" and name in nodes.order() else {})

    nodes.answer = is_behind_after_its_restart
    file.write_text(file.read_text() + key)
    done = cli("rolling-update", str(file))
    assert (done.exit_code, nodes.order()) == (1, ["a"])
    assert "it is still catching up" in done.stderr


@pytest.mark.slow
def test_it_stops_at_the_first_problem_and_the_same_command_goes_on(cli, nodes):
    failing = cli("rolling-update", nodes.file('test "$NODE" != b && echo "$NODE" >> restarts'))
    assert failing.exit_code == 1
    assert "b: the command exited with 1\n" in failing.stderr
    assert "resumes with b.\nb may take no requests until then: `mpreg resume --api http://127" in failing.stderr
    assert nodes.order() == ["a"]

    done = cli("rolling-update", nodes.file())
    assert done.exit_code == 0, done.stderr
    assert re.search(r"resuming after a, updated \d+s ago; to start over, delete ", done.stderr)
    assert nodes.order() == ["a", "b", "c"]


@pytest.mark.slow
def test_an_update_that_was_killed_goes_on_with_the_node_at_which_it_was(cli, nodes):
    """A shell runs the command, so its parent is the update."""
    file = nodes.file('test "$NODE" != b || { kill -9 $PPID; exit; }; echo "$NODE" >> restarts')
    killed = subprocess.run([sys.executable, "-m", "mpreg_cli", "rolling-update", file], check=False)
    assert killed.returncode == -signal.SIGKILL
    done = cli("rolling-update", nodes.file())
    assert done.exit_code == 0, done.stderr
    assert nodes.order() == ["a", "b", "c"]


@pytest.mark.slow
@pytest.mark.parametrize("is_changed", [False, True])
def test_an_update_names_the_nodes_that_got_another_command(cli, nodes, is_changed):
    file = Path(nodes.file())
    command = read_record(str(file), rolling_update.Update).command
    with Progress(str(file), "install another release" if is_changed else command) as earlier:
        earlier.note("a", "done")
    resumed = cli("rolling-update", str(file))
    assert (resumed.exit_code, nodes.order()) == (0, ["b", "c"])
    assert ("an earlier `command` has updated a;" in resumed.stderr) == is_changed


@pytest.mark.slow
def test_a_terminated_update_says_that_its_command_goes_on(nodes):
    os.mkfifo("gate")
    command = [sys.executable, "-m", "mpreg_cli", "rolling-update", nodes.file("cat gate")]
    with Path("said").open("w") as said:
        update = subprocess.Popen(command, stderr=said)
    with update, Path("gate").open("w"):
        update.terminate()
        assert update.wait() == -signal.SIGTERM
    assert "a: the update has stopped, but its command may go on" in Path("said").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("is_down", [False, True])
def test_an_update_that_goes_on_restarts_a_node_that_is_down_and_none_that_its_pool_needs(cli, nodes, is_down):
    nodes.restarts.with_name("update.yaml.progress").write_text('{"node": "a", "step": "begun", "at": 1}\n')
    file = Path(nodes.file())
    if is_down:
        file.write_text(file.read_text().replace(f":{nodes.server.server_port}/a", ":1"))
    else:
        nodes.reachable = 2
    assert cli("rolling-update", str(file)).exit_code in (1, 3)
    assert nodes.order() == (["a"] if is_down else [])


def test_a_half_written_note_counts_for_nothing(cli, nodes):
    notes = nodes.restarts.with_name("update.yaml.progress")
    notes.write_text('{"node": "a", "step": "done", "at": 1}\n{"node": "b", "step": "do')
    assert cli("rolling-update", nodes.file("false")).exit_code == 1
    assert cli("rolling-update", nodes.file()).exit_code == 0
    assert nodes.order() == ["b", "c"]


def test_two_updates_do_not_use_one_file_at_once(cli, nodes):
    file = nodes.file()
    with Progress(file):
        done = cli("rolling-update", file)
    assert (done.exit_code, nodes.calls) == (1, [])
    assert "another rolling update is using" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "command", "why"),
    [
        ({"reachable": 2}, "true", "a: after 0.3 s, global needs a quorum of 2 voters, and 2 of 3 are reachable"),
        ({}, "true", "a: after 0.3 s, the command has not restarted it"),
        ({"ill": {"a"}}, 'echo "$NODE" >> restarts', "a: after 0.3 s, it is degraded: consensus_manager"),
    ],
)
def test_it_goes_on_only_if_all_is_well(cli, nodes, fault, command, why):
    vars(nodes).update(fault)
    done = cli("rolling-update", nodes.file(command))
    assert done.exit_code == 1
    assert why in done.stderr
    assert set(nodes.order()) <= {"a"}


def test_nothing_begins_if_an_address_is_that_of_another_node(cli, nodes):
    file = Path(nodes.file())
    file.write_text(file.read_text().replace("/c\n", "/a\n"))
    done = cli("rolling-update", str(file))
    assert (done.exit_code, nodes.calls) == (1, [])
    assert "c: expected this node at http://127" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("nodes: {a: http://a}\n", "expected the key 'command', got none"),
        ("nodes: {}\ncommand: x\n", "expected the nodes, as ID: URL"),
        ("nodes: {a: http://a}\ncomand: x\n", "update.yaml:2: comand: unknown key, did you mean"),
    ],
)
def test_a_wrong_file_is_told_with_its_lines(cli, tmp_path, text, why):
    file = tmp_path / "update.yaml"
    file.write_text(text)
    done = cli("rolling-update", str(file))
    assert done.exit_code == 1
    assert why in done.stderr


@pytest.mark.parametrize(
    ("now", "before", "is_weak"),
    [
        (Pool(3, 2, 3), Pool(3, 2, 3), False),
        (Pool(3, 2, 2), Pool(3, 2, 3), True),
        (Pool(2, 2, 2), Pool(2, 2, 2), False),  # it can never lose one
        (Pool(2, 2, 1), Pool(2, 2, 2), True),
        (Pool(2, 2, 2), Pool(3, 2, 3), True),  # the node that came back does not vote yet
        (Pool(6, 4, 6, votes=True), Pool(7, 4, 7), False),  # a standby has stepped down
        (Pool(1, 1, 1), Pool(1, 1, 1), False),
        (Pool(0, 1, 0), Pool(0, 1, 0), True),
        (Pool(5, 3, 4), Pool(5, 3, 5), False),
    ],
)
def test_a_pool_must_survive_one_more_loss(now, before, is_weak):
    assert bool(weak({"global": now}, {"global": before})) == is_weak
