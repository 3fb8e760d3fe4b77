"""`mpreg rolling-update` restarts seven hubs one by one while programs ask all the time, and no request fails.

Each write and job that was acknowledged meanwhile is there at the end, and no lock is lost or has two holders. The hubs
begin with this version, or with a release.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import anyio
import pytest
import yaml
from applications import Application
from programs_that_meet import clients_of
from releases import RELEASES, environment_of

from mpreg_client import MpregError, sync
from mpreg_core import __version__

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400), pytest.mark.slow]

SLOW_S = 10.0
LEASE_S = 30.0
UPDATE_S = 300


class Restarts:
    """What the update's command asks for: `curl` by way of Python, because few machines have curl."""

    def __init__(self, federation):
        outer, self.order = self, []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                outer.restart(federation[self.path[1:]])
                self.send_response(200)
                self.end_headers()

            def log_message(self, format, *args):
                """Quietly."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,))
        ask = "import os, urllib.request as r; r.urlopen('http://127.0.0.1:{}/' + os.environ['NODE'], timeout=90)"
        self.command = f'{sys.executable} -c "{ask.format(self.server.server_port)}"'

    def restart(self, node):
        self.order.append(node.id)
        node.signal(signal.SIGTERM)
        assert node.ended(60) == 0
        node.forget_env("PYTHONPATH")  # of the release
        node.start()

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *error):
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


class Load:
    """Programs at all local hubs: each serves, asks the others, and has requests that take `SLOW_S` and run once."""

    def __init__(self, hubs):
        self.hubs, self.over, self.errors = hubs, threading.Event(), []
        self.quick = self.slow = 0
        self.written, self.decided, self.tokens = {}, {}, []
        self.jobs_put, self.jobs_done = set(), set()
        self.holders = 0
        self.longest_s = 0.0
        self.ready = threading.Event()

    def __enter__(self):
        self.thread = threading.Thread(target=anyio.run, args=(self.run,))
        self.thread.start()
        assert self.ready.wait(40), "no answers"
        return self

    def __exit__(self, *error):
        self.over.set()
        self.thread.join()

    async def run(self):
        orders = [self.hubs[place:] + self.hubs[:place] for place in range(len(self.hubs))]
        async with clients_of(orders, self.serve) as clients, anyio.create_task_group() as tasks:
            for place, client in enumerate(clients):
                tasks.start_soon(self.ask_quickly, client, place)
                tasks.start_soon(self.ask_slowly, client, place)
                tasks.start_soon(self.record_errors, self.hold_a_lock, client, place)
                tasks.start_soon(self.record_errors, self.take_turns, client)
            tasks.start_soon(self.record_errors, self.work, clients[-1])

    async def serve(self, client, place):
        await client.serve(f"quick-{place}", self.answer)
        await client.serve(f"slow-{place}", self.answer_slowly)
        return f"quick-{place}", f"slow-{place}"

    async def ask_quickly(self, client, place):
        while not self.over.is_set():
            for other in range(len(self.hubs)):
                began = time.monotonic()
                if await self.ask(client, f"quick-{other}"):
                    self.quick += 1
                self.longest_s = max(self.longest_s, time.monotonic() - began)
            await self.write(client, f"writes/{place}-{self.quick}")
            self.ready.set()
            await anyio.sleep(0.25)

    async def ask_slowly(self, client, place):
        while not self.over.is_set():
            if await self.ask(client, f"slow-{(place + 2) % len(self.hubs)}"):
                self.slow += 1

    async def ask(self, client, service):
        try:
            return (await client.request(service, service, timeout=40)).payload == service
        except MpregError as error:
            self.errors.append((round(time.monotonic(), 2), service, client.hub, str(error)))
            return False

    async def write(self, client, key):
        """What is acknowledged must still be there at the end."""
        with suppress(MpregError):
            self.written[key] = (await client.state.put(key, key)).value
        with suppress(MpregError):
            self.decided[f"{key}-decided"] = (await client.state.put(f"{key}-decided", key, if_absent=True)).value
        with suppress(MpregError):
            await client.queue("jobs").put(key)
            self.jobs_put.add(key)

    async def record_errors(self, task, client, *args):
        try:
            await task(client, *args)
        except MpregError as error:
            self.errors.append((round(time.monotonic(), 2), task.__name__, client.hub, str(error)))

    async def hold_a_lock(self, client, place):
        async with client.lock(f"held-{place}", ttl=LEASE_S):
            while not self.over.is_set():
                await anyio.sleep(0.25)

    async def take_turns(self, client):
        while not self.over.is_set():
            async with client.lock("shared", ttl=LEASE_S) as lock:
                self.holders += 1
                self.tokens.append((lock.token, self.holders))
                await anyio.sleep(0.25)
                self.holders -= 1

    async def work(self, client):
        while not self.over.is_set():
            async for job in client.queue("jobs").work(within=LEASE_S, until_empty=True):
                self.jobs_done.add(job.payload)
                with suppress(MpregError):  # the job returns
                    await job.ack()
            await anyio.sleep(0.25)

    async def answer(self, request):
        return request.payload

    async def answer_slowly(self, request):
        if request.payload:
            await anyio.sleep(SLOW_S)
        return request.payload


PROGRAM = """
import select, sys
from mpreg_client import MpregError, sync

with sync.Client(*sys.argv[1:]) as client:
    client.serve("old-program", lambda request: 1)
    for round in range(10**9):
        for service in ("orders", "old-program", "quick-0"):
            try:
                client.request(service, 0, timeout=40)
            except MpregError as error:
                print(service, repr(error), flush=True)
        if not round:
            print("ready", flush=True)
        if select.select([sys.stdin], [], [], 0.25)[0]:
            break
    print(*[each.cluster for each in client.discover("orders")], flush=True)
"""
"""A program of the release with which the hubs begin. It prints what fails, until its input ends."""


@pytest.fixture(params=["this version", *RELEASES])
def release(request, tmp_path):
    """The environment of the release with which the hubs begin."""
    return {} if request.param == "this version" else environment_of(request.param, tmp_path / "release")


@pytest.fixture
def federation(tools, tmp_path, release):
    """One global, two regional and four local hubs."""
    places = [place for place in tools.three_tiers if place.tier != "cluster"]
    federation = tools.Federation(places)
    ports = {place.id: tools.free_ports() for place in places}
    for name, tier, region, parent in places:
        config = tools.guide_config(
            name, tier, region, parent,
            node={"data_dir": str(tmp_path / "data")},
            network={"listen_host": "127.0.0.1"},
            federation={"peers": {parent: tools.peer_of(ports[parent])} if parent else {}},
        )  # fmt: skip
        federation.nodes[name] = tools.node(tmp_path, config, ports=ports[name], env=release)
    federation.start_all()
    return federation


def keys_of(node):
    """The keys that the programs have written, as a node knows them."""
    found, after = set(), ""
    while after is not None:
        answer = node.get(f"/api/state?prefix=writes/&limit=1000&after={after}")
        found.update(entry["key"] for entry in answer["entries"])
        after = answer["next"]
    return found


def test_all_hubs_are_updated_one_by_one_and_no_request_fails(tools, federation, release, tmp_path):
    local = [f"127.0.0.1:{node.ports['routing_port']}" for node in federation.tier("local")]
    file = tmp_path / "update.yaml"
    first, *_, last = federation.tier("local")
    assert (first.get("/api/status")["node"]["version"] != __version__) is bool(release)
    with Restarts(federation) as restarts, Load(local) as load, Application("orders") as orders, ExitStack() as stack:
        body = {"id": "orders-1", "services": ["orders"], "endpoints": [orders.url]}
        assert first.ask("POST", "/api/registry/clusters", body)[0] == 201
        asking = {"service": "orders", "payload": 0}
        tools.until(lambda: last.ask("POST", "/api/requests", asking)[0] == 200, 20, "the application is known")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": os.environ | release}
        program = stack.enter_context(subprocess.Popen([sys.executable, "-c", PROGRAM, *local[2:]], **pipes))
        assert program.stdout.readline() == "ready\n"
        apis = {name: node.address("listen_port") for name, node in federation.nodes.items()}
        file.write_text(yaml.safe_dump({"nodes": apis, "command": restarts.command}, sort_keys=False))
        began = time.monotonic()
        command = [sys.executable, "-m", "mpreg_cli", "rolling-update", str(file)]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=UPDATE_S, env=os.environ)
        took_s = time.monotonic() - began
        tools.until(lambda: len(last.get("/api/services/orders")["instances"]) == 1, 20, "one hub has the application")
        said, _ = program.communicate(timeout=60)
    print(done.stdout, done.stderr)
    print(f"{took_s:.0f} s; {load.quick} quick and {load.slow} slow requests; the longest took {load.longest_s:.2f} s")
    assert done.returncode == 0, done.stderr
    assert restarts.order == list(federation.nodes)
    assert load.errors == []
    assert said == "orders-1\n"
    assert load.slow >= 4
    assert len(load.written) > 100
    assert min(len(load.decided), len(load.jobs_put), len(load.tokens)) > 50
    assert {node.get("/api/status")["node"]["version"] for node in federation.nodes.values()} == {__version__}
    tokens, holders = zip(*load.tokens, strict=True)
    assert (list(tokens), set(holders)) == (sorted(set(tokens)), {1})
    with sync.Client(*local) as client:
        assert {key: client.state.get(key, consistency="linearizable").value for key in load.decided} == load.decided
        for job in client.queue("jobs").work(until_empty=True):
            load.jobs_done.add(job.payload)
            job.ack()
    assert load.jobs_put - load.jobs_done == set()
    for node in federation.nodes.values():
        tools.until(lambda: not load.written.keys() - keys_of(node), 30, f"{node.id} has all writes")  # noqa: B023
    assert not file.with_name("update.yaml.progress").exists()
