"""The client inside gunicorn, uvicorn and Celery, under gevent, and across forks. The extra `servers` has them."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from time import monotonic, sleep

import httpx2
import pytest
from anyio.from_thread import start_blocking_portal
from certificates import Files

from mpreg_client import NotFoundError
from mpreg_client.sync import Client
from mpreg_node import Node
from mpreg_node.config.load import read_config

pytestmark = [pytest.mark.integration, pytest.mark.timeout(120), pytest.mark.slow]

WITHIN_S = 50


def needs(*modules):
    missing = [module for module in modules if find_spec(module) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {' and '.join(missing)}: pip install -e '.[servers]'")


def until(condition, what):
    end = monotonic() + WITHIN_S
    while not condition():
        assert monotonic() < end, what
        sleep(0.05)


class Hub:
    """A node in a thread of this process, and a client of it."""

    def __init__(self, portal, node, port):
        self.address = f"localhost:{port}"  # a name, so that clients must look it up
        self.client = Client(self.address)
        self.connections = lambda: portal.call(lambda: len(node._driver.core.clients))


@contextmanager
def node_in_thread(**settings):
    ports = {f"{plane}_port": 0 for plane in ("listen", "gossip", "membership", "consensus", "routing")}
    data = {"node": {"id": "hub", "hub_tier": "global"}, "network": {"listen_host": "127.0.0.1", **ports}}
    with start_blocking_portal() as portal, ExitStack() as stack:
        runner = portal.call(lambda: Node(read_config(data=data | settings, env={})[0], services=False))
        node = stack.enter_context(portal.wrap_async_context_manager(runner))
        yield portal, node, runner.endpoints["routing"].port


@pytest.fixture
def hub():
    with node_in_thread() as started:
        made = Hub(*started)
        with made.client:
            made.client.state.put("ready", 1, consistency="linearizable", timeout=WITHIN_S)
            yield made


@contextmanager
def running(tmp_path, hub, source, *arguments, **how) -> Iterator[subprocess.Popen]:
    """A program in a process group of its own, with `source` as its module `app`."""
    (tmp_path / "app.py").write_text(source)
    env = os.environ | {"HUB": hub.address, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    with (tmp_path / "log").open("w") as log:
        command = [sys.executable, *arguments]
        process = subprocess.Popen(
            command, cwd=tmp_path, env=env, stdout=log, stderr=log, start_new_session=True, **how
        )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print((tmp_path / "log").read_text())


def stop(process, hub, tmp_path):
    """A server stops in good order, and no connection stays."""
    process.terminate()
    assert process.wait(WITHIN_S) in (0, -signal.SIGTERM)
    until(lambda: hub.connections() == 1, "a connection stays")
    assert "Traceback" not in (tmp_path / "log").read_text()


WORK = """
import os, time
from mpreg_client.sync import Client

client = Client(os.environ["HUB"], connect_timeout=50)
client.state.put("imported", True)

def add():
    with client.lock("sum", ttl=60):
        before = client.counter("sum").get()
        time.sleep(0.01)
        assert client.counter("sum").add() == before + 1
    return before
"""

DJANGO = f"""{WORK}
from django.conf import settings
settings.configure(
    ALLOWED_HOSTS=["*"], ROOT_URLCONF="app", DEBUG_PROPAGATE_EXCEPTIONS=True,
    DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}}},
)
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

def view(request):
    from django.db import connections
    before = add()
    connections.create_connection("default").cursor().execute("select 1")  # Django refuses this inside an event loop
    return JsonResponse(before, safe=False)

urlpatterns = [path("", view)]
app = get_wsgi_application()
"""

FASTAPI = """
import contextlib, os
from fastapi import FastAPI
from mpreg_client import Client

client = Client(os.environ["HUB"], connect_timeout=50)

@contextlib.asynccontextmanager
async def lifespan(app):
    async with client:
        yield

app = FastAPI(lifespan=lifespan)

@app.get("/")
async def view():
    async with client.lock("sum", ttl=60):
        before = await client.counter("sum").get()
        await client.counter("sum").add()
    return before
"""

GUNICORN = "-m gunicorn app:app --bind fd://{} --workers 2 --timeout 100"


@pytest.mark.parametrize(
    ("source", "command"),
    [
        pytest.param(DJANGO, GUNICORN, marks=needs("gunicorn", "django"), id="gunicorn"),
        pytest.param(DJANGO, f"{GUNICORN} --preload", marks=needs("gunicorn", "django"), id="gunicorn preload"),
        pytest.param(DJANGO, f"{GUNICORN} -k gevent", marks=needs("gunicorn", "django", "gevent"), id="gevent"),
        pytest.param(
            DJANGO,
            f"{GUNICORN} -k gevent --preload",
            marks=needs("gunicorn", "django", "gevent"),
            id="gevent preload",
        ),
        pytest.param(FASTAPI, "-m uvicorn app:app --fd {}", marks=needs("uvicorn", "fastapi"), id="uvicorn"),
    ],
)
def test_the_requests_of_a_web_server_share_a_lock(hub, tmp_path, source, command):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, number = f"http://127.0.0.1:{listener.getsockname()[1]}/", listener.fileno()
        with running(tmp_path, hub, source, *command.format(number).split(), pass_fds=[number]) as server:
            with ThreadPoolExecutor(8) as threads, httpx2.Client(timeout=WITHIN_S, trust_env=False) as http:
                answers = threads.map(lambda _: http.get(url).raise_for_status().json(), range(16))
                assert sorted(answers) == list(range(16))
            stop(server, hub, tmp_path)


CELERY = f"""{WORK}
from celery import Celery, signals

app = Celery("app", broker="memory://")
app.conf.update(broker_transport_options={{"polling_interval": 0.05}}, worker_prefetch_multiplier=0)
task = app.task(add)

@signals.worker_ready.connect
def begin(**_):
    for _ in range(8):
        task.delay()
"""


@pytest.mark.parametrize(
    "pool", [pytest.param("prefork", marks=needs("celery")), pytest.param("gevent", marks=needs("celery", "gevent"))]
)
def test_the_tasks_of_celery_share_a_lock(hub, tmp_path, pool):
    command = f"-m celery -A app worker -P {pool} -c 2 --without-mingle --without-gossip --without-heartbeat"
    with running(tmp_path, hub, CELERY, *command.split()) as worker:
        until(lambda: hub.client.counter("sum").get() == 8, "the tasks were not done")
        stop(worker, hub, tmp_path)


GREEN = """
from gevent import monkey; monkey.patch_all()
import asyncio, os, gevent
from mpreg_client.sync import Client

hub = os.environ["HUB"]
client = Client(hub, connect_timeout=50)
assert [each.get() for each in [gevent.spawn(client.members) for _ in range(5)]], "all connect at once"

home = gevent.get_hub()
def double(request):
    assert gevent.get_hub() is home and asyncio._get_running_loop() is None
    return client.request("mpreg.echo", 2 * request.payload).payload
client.serve("double", double)
with Client(hub) as second:
    assert second.request("double", 21, timeout=50).payload == 42

with client.lock("l", ttl=600):
    def wait():
        with gevent.Timeout(0.2, False), client.lock("l", ttl=600):
            raise AssertionError("two greenlets have the lock")
    gevent.spawn(wait).get()
with client.lock("l", timeout=30):
    pass

def open_files():
    for _ in range(10):
        with Client(hub):
            pass
    gevent.sleep(0.2)
    return len(os.listdir("/dev/fd"))
before = open_files()
assert open_files() < before + 10, "each client leaves a file open"
"""


EXITING = """
import atexit, os
atexit.register(lambda: os._exit(len(os.listdir("/proc/self/task")) - 1))  # after the client's own handler
from gevent import monkey; monkey.patch_all()
import gevent.hub
from mpreg_client.sync import Client

destroy, sleep = gevent.hub.Hub.destroy, monkey.get_original("time", "sleep")
gevent.hub.Hub.destroy = lambda hub, **how: (sleep(0.1), destroy(hub, **how))  # as on a busy machine
Client(os.environ["HUB"], connect_timeout=50).members()
"""


@needs("gevent")
@pytest.mark.skipif(not os.path.isdir("/proc/self/task"), reason="needs /proc")
def test_under_gevent_no_thread_of_the_client_ends_while_the_interpreter_does(hub, tmp_path):
    """greenlet would crash the process."""
    with running(tmp_path, hub, EXITING, "app.py") as program:
        assert program.wait(WITHIN_S) == 0


@needs("gevent")
def test_under_gevent_a_client_serves_gives_up_at_a_timeout_and_ends(hub, tmp_path):
    with running(tmp_path, hub, GREEN, "app.py") as program:
        assert (program.wait(2 * WITHIN_S), (tmp_path / "log").read_text()) == (0, "")


FIRST_HUB = """
from gevent import monkey; monkey.patch_all()
import gevent.hub
from mpreg_client.sync.green import start_thread, unpatched
thread_id, makers, init = unpatched("_thread", "get_ident"), [], gevent.hub.Hub.__init__
gevent.hub.Hub.__init__ = lambda *args, **how: (makers.append(thread_id()), init(*args, **how))[1]
is_done = unpatched("_thread", "allocate_lock")()
is_done.acquire()
start_thread(is_done.release)
is_done.acquire()
assert makers[0] == thread_id(), makers
import os; os._exit(0)
"""


@needs("gevent")
def test_gevent_has_loaded_its_hub_before_the_thread_of_a_client_needs_one():
    """If two threads made the first hub at once, an import failed in one of them, and the first call never ended."""
    subprocess.run([sys.executable, "-c", FIRST_HUB], check=True, timeout=WITHIN_S)


FORKED = {
    "sync": """
import os, time
from mpreg_client.sync import Client
client = Client(os.environ["HUB"], connect_timeout=50)
client.members()
if os.fork():
    client.state.put("parent", True)
time.sleep(200)
""",
    "async": """
import asyncio, gc, multiprocessing, os, time
from mpreg_client import Client
client = Client(os.environ["HUB"], connect_timeout=50)

def child(name):
    async def ask():
        async with client:
            assert client.name != name
            await client.members()
    gc.collect()
    asyncio.run(ask())
    asked.set()
    time.sleep(200)

async def main():
    async with client:
        forking.Process(target=child, args=(client.name,)).start()
        await asyncio.to_thread(asked.wait)
        await client.state.put("parent", True)
        await asyncio.sleep(200)

forking = multiprocessing.get_context("fork")
asked = forking.Event()
asyncio.run(main())
""",
}


@pytest.mark.parametrize("kind", FORKED)
def test_the_connection_of_a_parent_works_after_a_fork_and_ends_with_the_parent(hub, tmp_path, kind):
    def has_written():
        with suppress(NotFoundError):
            return hub.client.state.get("parent").value
        return False

    with running(tmp_path, hub, FORKED[kind], "app.py") as parent:
        until(has_written, "the parent did not go on")
        until(lambda: hub.connections() == 2, "expected the connections of the test and of the parent")
        parent.kill()
        parent.wait()
        until(lambda: hub.connections() == 1, "the child keeps the connection open")
        os.killpg(parent.pid, 0)  # the child still lives


FORKED_NODE = """
import asyncio, os, sys, time
from mpreg_node import Node
from mpreg_node.config.load import read_config

async def main():
    ports = {f"{plane}_port": 0 for plane in ("listen", "gossip", "membership", "consensus", "routing")}
    data = {"node": {"id": "g", "hub_tier": "global"}, "network": {"listen_host": "127.0.0.1", **ports}}
    async with (node := Node(read_config(data=data, env={})[0])):
        print(node.endpoints["routing"].port, flush=True)
        while not os.path.exists(sys.argv[1]):
            await asyncio.sleep(0.05)
        if not os.fork():
            print("forked", flush=True)
            time.sleep(200)
        await asyncio.sleep(200)

asyncio.run(main())
"""


def test_the_ports_of_an_embedded_node_close_when_it_dies_although_its_child_lives(tmp_path, caplog):
    command = [sys.executable, "-c", FORKED_NODE, str(tmp_path / "connected")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as parent:
        try:
            port = int(parent.stdout.readline())
            with Client(f"127.0.0.1:{port}") as client:
                (tmp_path / "connected").touch()
                assert parent.stdout.readline() == "forked\n"
                assert client.members()
                parent.kill()
                parent.wait()
                until(lambda: "lost its hub" in caplog.text, "the child keeps the connection open")
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port))
        finally:
            os.killpg(parent.pid, signal.SIGKILL)


REVOKED = """
import os, sys
from gevent import monkey

hub, patched, good, bad = sys.argv[1:]
if patched == "first":
    monkey.patch_all()
from mpreg_client import UnavailableError
from mpreg_client.sync import Client

def client(crl, **options):
    os.environ.update(MPREG_HUBS=hub, MPREG_CRL_FILE=crl)
    return Client(**options)

trusting = client(good, connect_timeout=50)
if patched != "first":
    monkey.patch_all()
assert trusting.request("mpreg.echo", 1, timeout=50).payload == 1
for _ in range(50):
    try:
        client(bad, connect_timeout=1).members()
    except UnavailableError as error:
        if "its certificate was revoked" in str(error):
            break
    else:
        sys.exit("the client took a revoked hub")
else:
    sys.exit("the client gave no reason")
"""


@needs("gevent")
@pytest.mark.parametrize("patched", ["first", "after the import"])
def test_under_gevent_a_client_refuses_only_a_revoked_hub(tmp_path, patched):
    files = Files(tmp_path / "tls")
    lists = [shutil.copy(files.revoked(tmp_path, it), tmp_path / it) for it in ("thief", "hub")]
    cert, key = files.client("bill", "operator")
    env = os.environ | {"MPREG_CA_FILE": files.ca, "MPREG_CERT_FILE": cert, "MPREG_KEY_FILE": key}
    with node_in_thread(security=files.security("hub")) as (_, _, port):
        command = [sys.executable, "-c", REVOKED, f"127.0.0.1:{port}", patched, *lists]
        subprocess.run(command, env=env, check=True, timeout=2 * WITHIN_S)
