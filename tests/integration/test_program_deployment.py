"""Programs are replaced by SIGTERM, as in a deployment, and their jobs are operated from the command line."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from threading import Event

import deployed_program
import pytest
from release_hubs import Hub, until
from releases import HEAD

from mpreg_client.sync import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]

KINDS = ("async", "sync", "node")
NUMBERS = count()


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    """A local hub, below a regional and a global one."""
    with ExitStack() as stack:
        above = None
        for tier in ("global", "regional", "local"):
            made = Hub(tmp_path_factory.mktemp(tier), f"{tier}-1", tier)
            made.config["plugins"] = {"options": {"admin-http": {"audit_file": str(made.folder / "audit")}}}
            if above:
                made.config["node"]["parent_hub"] = above.name
                made.knows(above)
            above = stack.enter_context(made)
            made.start(HEAD)
            made.wait()
        made.wait_for_quorum()
        yield made


@pytest.fixture
def client(hub):
    with Client(hub.routing, drain_timeout=0) as made:
        yield made


class Program:
    def __init__(self, kind, hub, folder):
        name, where = f"{kind}-{next(NUMBERS)}", hub.routing
        if kind == "node":
            node, where = Hub(folder, name, "cluster"), folder / f"{name}.yaml"
            node.config["node"] |= {"parent_hub": hub.name, "data_dir": None}
            node.knows(hub)
            where.write_text(json.dumps(node.config))
        self.name, self.log = name, folder / f"{name}.log"
        with self.log.open("a") as log:
            self.process = HEAD.start(HEAD.python, deployed_program.__file__, kind, where, name, stdout=log, stderr=log)

    def said(self, word):
        return [line.partition(" ")[2] for line in self.log.read_text().splitlines() if line.startswith(word)]

    def wait(self):
        assert (self.process.wait(20), self.said("Traceback")) == (0, []), self.log.read_text()[-3000:]


@pytest.fixture
def start(hub, client, tmp_path):
    def started(kind):
        program = Program(kind, hub, tmp_path)
        stack.callback(stack.enter_context(program.process).kill)
        until(lambda: program.said("ready") and program.name in str(client.discover("work")), f"{kind} is ready", 30)
        return program

    with ExitStack() as stack:
        yield started


@pytest.mark.parametrize("kind", KINDS)
def test_a_program_finishes_what_it_has_begun_and_returns_the_rest(client, start, kind):
    gates = {"r": Event(), "m": Event(), "j": Event()}
    client.serve("gate", lambda request: request.payload and gates[request.payload[0]].wait(30), concurrency=20)
    client.queue("jobs").put("j1", "j2", "j3")
    program = start(kind)
    for message in ("m1", "m2"):
        client.publish("news", message, at_least_once=True)
    with ThreadPoolExecutor() as threads:
        reply = threads.submit(client.request, "work", "r1", timeout=60)
        until(lambda: len(program.said("begun")) == 3, "all three have begun", 20)
        with client.subscribe("news", queue="readers") as messages:
            program.process.terminate()
            until(lambda: program.said("stopping"), "it has seen the signal")
            for payload in ("j2", "j3"):
                job = next(client.queue("jobs").work())
                assert (job.payload, job.attempt) == (payload, 1)
                job.ack()
            gates["r"].set()
            reply.result()
            gates["m"].set()
            until(lambda: program.said("done"), "the message is done", 20)
            gates["j"].set()
            program.wait()
            redelivered = [] if kind == "node" else [next(messages).payload]
    assert sorted(program.said("done") + redelivered) == ["j1", "m1", "m2"]


def test_every_program_is_replaced_under_load_and_nothing_fails_or_runs_twice(hub, client, start):
    client.serve("gate", lambda request: time.sleep(0.03), concurrency=100)
    programs, is_over, sent = [start(kind) for kind in KINDS], Event(), []

    def offer(letter, send):
        while not is_over.wait(0.02):
            send(item := f"{letter}{next(NUMBERS)}")
            sent.append(item)

    def wait_until_busy(program):
        until(lambda: {item[0] for item in program.said("begun")} == {"r", "j"}, f"{program.name} is busy", 30)

    with ThreadPoolExecutor(9) as threads:
        load = [threads.submit(offer, "r", lambda item: client.request("work", item, timeout=30)) for _ in range(8)]
        load.append(threads.submit(offer, "j", client.queue("jobs").put))
        try:
            for old, kind in zip(list(programs), KINDS, strict=True):
                programs.append(start(kind))
                wait_until_busy(old)
                old.process.terminate()
                old.wait()
        finally:
            is_over.set()
        for each in load:
            each.result()
    until(lambda: not any(it["bytes"] for it in hub.must("GET", "/api/queues")["queues"]), "all jobs are done", 60)
    assert sorted(item for program in programs for item in program.said("begun")) == sorted(sent)


def test_an_operator_finds_shows_requeues_and_purges_dead_letters(hub, client):
    def mpreg(*words, output="json"):
        text = HEAD.run(HEAD.mpreg, "queues", *words, "--api", hub.api, "-o", output)
        return json.loads(text) if output == "json" else text

    def post(verb, **body):
        return hub.must("POST", f"/api/queues/a/b/{verb}", body)

    def is_reported():
        return "dead_letters" in {it["kind"] for it in hub.must("GET", "/api/doctor")["findings"]}

    post("put", jobs=[{"payload": "[b]x", "id": "order-7", "headers": {"Tenant": "Zoë"}}, {"delay": 600}])
    client.queue("a/b").put("a repeat", id="order-7")
    (job,) = post("fetch", limit=9)["jobs"]
    post("nak", receipt=job["receipt"], reason="no \x1b[2J route")
    assert post("fetch", attempts=1)["jobs"] == []
    until(is_reported, "doctor reports it")
    for words in ((), ("--id", "order-7")):
        table = mpreg("show", "a/b.dead", *words, output="table")
        assert [each in table for each in ("order-7", "route", "[b]x", "\x1b")] == [True, True, True, False]
    assert mpreg("requeue", "a/b.dead") == {"count": 1, "skipped": 0}
    until(lambda: not is_reported(), "doctor takes it back")
    (job,) = post("fetch")["jobs"]
    assert (job["headers"], job["attempt"]) == ({"tenant": "Zoë"}, 1)
    client.queue("a/b").put(*range(300))
    assert len({it["id"] for it in mpreg("show", "a/b", "--limit", "999")["jobs"]}) == 302
    for words in (("purge", "a/b"), ("--api", hub.api, "purge", "a/b", "--yes")):
        refused = HEAD.start(HEAD.mpreg, "queues", *words, env={"MPREG_API": hub.api}, stdin=subprocess.DEVNULL)
        assert refused.wait() == 2
    assert hub.call("POST", "/api/queues/a/b/purge", {"id": ""})[0] >= 400
    assert hub.call("GET", "/api/queues/a/b/jobs?id=other")[0] == 404
    assert hub.call("GET", "/api/queues/a/b/jobs?after=x")[1]["error"]["where"] == "query.after"
    assert mpreg("purge", "a/b", "--yes") == {"count": 301, "skipped": 1}
    post("ack", receipt=job["receipt"])
    until(lambda: all(it in (hub.folder / "audit").read_text() for it in ("/requeue", "/purge")), "both are audited")
