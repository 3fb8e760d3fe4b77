"""`mpreg serve`: a service that a command answers, from the first call to Ctrl-C."""

import os
import signal
import subprocess
import sys
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.slow]

COUNT = "import json, os, sys; print(json.dumps({os.environ['MPREG_SERVICE']: len(json.load(sys.stdin))}))"
MIRROR = "import os, sys; sys.stdout.buffer.write(os.environ['MPREG_CONTENT_TYPE'].encode() + sys.stdin.buffer.read())"
FAILS = "import sys; sys.exit('it is broken')"


@pytest.fixture
def hub(tools, tmp_path):
    config = tools.guide_config("hub", "local", "us-east", network={"listen_host": "127.0.0.1"})
    node = tools.node(tmp_path, config, ports=tools.free_ports())
    node.start()
    tools.until(node.answers, 40, "it serves")
    return node


def serving(node, service, program, *options):
    """`mpreg serve` in a process of its own, its standard error read up to the word that it serves."""
    command = (sys.executable, "-m", "mpreg_cli", "serve", service, "--api", node.address("listen_port"))
    process = subprocess.Popen(
        (*command, *options, "--", sys.executable, "-c", program), stderr=subprocess.PIPE, text=True
    )
    assert process.stderr.readline() == f"serving {service} at hub; Ctrl-C to stop\n"
    return process


def ask(node, service):
    return node.ask("POST", "/api/requests", {"service": service, "payload": [1, 2, 3]})


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_command_serves_until_a_signal(hub, tools, number):
    with serving(hub, "count", COUNT) as process:
        status, answer = ask(hub, "count")
        assert (status, answer["payload"], answer["served_by"]) == (200, {"count": 3}, "hub")
        process.send_signal(number)
        assert process.stderr.read() == "stopped\n"
        assert process.wait(5) == 0
    tools.until(lambda: ask(hub, "count")[1]["error"]["code"] == "no_route", 5, "it is offered no longer")


def test_a_call_that_runs_is_answered_before_it_ends(hub, tmp_path):
    begun, go_on = tmp_path / "begun", tmp_path / "go_on"
    os.mkfifo(begun)
    os.mkfifo(go_on)
    waits = f"open({str(begun)!r}, 'w').close(); print(open({str(go_on)!r}).read())"
    with serving(hub, "slow", waits) as process, ThreadPoolExecutor() as threads:
        asked = threads.submit(ask, hub, "slow")
        begun.read_text()
        process.send_signal(signal.SIGTERM)
        go_on.write_text("done")
        assert asked.result()[1]["payload"] == "done"
        assert process.wait(5) == 0


def test_bytes_reach_a_command_and_come_back_as_they_are(hub):
    png = b"\x89PNG\n\xff"
    asked = {"service": "mirror", "payload_base64": b64encode(png).decode()}
    with serving(hub, "mirror", MIRROR, "--bytes") as process:
        answer = hub.ask("POST", "/api/requests", asked)[1]
        assert b64decode(answer["payload_base64"]) == b"application/octet-stream" + png
        process.kill()
    with serving(hub, "mirror", MIRROR) as process:
        answer = hub.ask("POST", "/api/requests", asked)[1]
        assert answer["error"]["message"].endswith(
            "printed something that is not text; `mpreg serve --bytes` sends bytes"
        )
        process.kill()


def test_a_command_that_fails_fails_the_call_with_what_it_said(hub):
    with serving(hub, "broken", FAILS) as process:
        status, answer = ask(hub, "broken")
        assert status != 200
        assert answer["error"]["code"] == "handler_failed"
        assert answer["error"]["message"].endswith("exited with 1: it is broken")
        process.kill()


def test_without_a_node_it_says_so(tools):
    code, out, err = tools.mpreg("serve", "x", "--hub", "127.0.0.1:1", "--", "true")
    assert (code, out) == (3, "")
    assert err == "mpreg: 127.0.0.1:1: no hub answers in 5 s: connection refused\n"


def test_a_program_that_is_not_there_is_told_before_anything_is_served(tools):
    code, _, err = tools.mpreg("serve", "x", "--hub", "127.0.0.1:1", "--", "/no/such/program")
    assert (code, err) == (1, "mpreg: command not found: /no/such/program\n")
