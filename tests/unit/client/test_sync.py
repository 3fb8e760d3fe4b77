"""The client without `await`: from several threads, after a fork, and at the end of the program."""

import copy
import inspect
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import anyio
import pytest
from anyio.to_thread import run_sync
from real_nodes import port_of

from mpreg.sync import Client
from mpreg_client import Client as AsyncClient
from mpreg_client.keys.hub_keys import HubKeys
from mpreg_client.sync import Keys
from mpreg_client.sync.portal import Task
from mpreg_core.errors import ConfigError, InvalidInputError, LeaseLostError, NotFoundError, UnavailableError

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"  # the thread of a client has a loop of its own


@pytest.fixture
async def address(node):
    hub = node("hub", "local", "us")
    async with hub:
        yield port_of(hub)


async def in_thread(work):
    with anyio.fail_after(30):
        return await run_sync(work, abandon_on_cancel=True)


@pytest.mark.parametrize(("plain", "original"), [(Client, AsyncClient), (Keys, HubKeys)])
def test_every_name_of_the_async_client_is_there_with_the_same_arguments(plain, original):
    for name, method in inspect.getmembers(original):
        if name.startswith("_") or name in ("hub", "name", "look", "find"):
            continue
        given = getattr(plain, name)
        if inspect.iscoroutinefunction(method) and name != "serve":
            assert inspect.signature(given) == inspect.signature(method), name


async def test_a_plain_program_asks_serves_publishes_and_reads(address):
    def work():
        with Client(address, name="plain") as client:
            client.serve("double", lambda request: request.payload * 2)
            assert client.request("double", 21).payload == 42
            with client.subscribe("orders.#") as orders:
                client.publish("orders.new", 7)
                assert next(orders).payload == 7
            client.state.put("k", 1, scope="pool")
            values = client.state.watch("k", int, scope="pool")
            assert next(values) == 1
            with client.events() as events:
                client.state.put("k", 2, scope="pool")
                assert any(each.event.get("key") == "k" for each in events)
            assert (next(values), values.gaps, values.entry.value) == (2, 0, 2)
            changes = client.state.watch_prefix("k", int, scope="pool")
            assert (next(changes).value, changes.gaps) == (2, 0)
            with pytest.raises(NotFoundError):
                client.state.get("nothing", scope="pool")
            for wrong in ("no function", async_handler, partial(async_handler)):
                with pytest.raises(InvalidInputError, match="expected a plain function"):
                    client.serve("wrong", wrong)
            for wrong in (lambda: 1, lambda request, more: 1):
                with pytest.raises(InvalidInputError, match="takes one argument, the request, got"):
                    client.serve("wrong", wrong)

    await in_thread(work)


INTERRUPTED = """
import signal, sys
from mpreg.sync import Client

def interrupt(*_):
    raise TimeoutError

signal.signal(signal.SIGALRM, interrupt)
with Client(sys.argv[1], name="waiter") as client, Client(sys.argv[1]) as other:
    with other.lock("l", scope="pool"):
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        try:
            client.lock("l", scope="pool").__enter__()
        except TimeoutError:
            print("interrupted", flush=True)
    with other.lock("l", scope="pool", timeout=5):
        print("free")
"""


@pytest.mark.slow
async def test_a_wait_for_a_lock_that_is_interrupted_leaves_no_holder(address):
    command = [sys.executable, "-c", INTERRUPTED, address]
    done = await in_thread(partial(subprocess.run, command, capture_output=True, text=True, timeout=20, check=False))
    assert (done.returncode, done.stderr, done.stdout) == (0, "", "interrupted\nfree\n")


async def async_handler(request):
    return request.payload


@pytest.mark.slow
async def test_a_plain_program_holds_a_lock_and_hears_that_it_is_lost(address):
    def work():
        with Client(address) as client:
            assert (client.counter("c").add(3), client.counter("c").get()) == (3, 3)
            mail = client.queue("mail", scope="pool")
            mail.put("a", "b")
            first, again = (job := next(jobs := mail.work())).payload, job.nak()
            assert (first, again, next(jobs).attempt) == ("a", None, 2)
            job = next(jobs)
            assert (job.payload, job.extend(), job.ack()) == ("b", None, None)
            assert 25 < job.left_s <= 30
            with client.semaphore("db", 2, scope="pool"), client.semaphore("db", 2, scope="pool") as place:
                assert 13 < place.left_s <= 13.5
                with pytest.raises(InvalidInputError, match="already holds all permits of this semaphore"):
                    client.semaphore("db", 2, scope="pool", timeout=5).__enter__()
            assert client.barrier("start", 1, scope="pool").wait(5) == 0
            with client.lock("a", scope="pool", timeout=5) as lock:
                assert lock.token > 0
                assert 13 < lock.left_s <= 13.5
                with pytest.raises(InvalidInputError, match="already holds this lock"), client.lock("a", scope="pool"):
                    pass
            with pytest.raises(KeyError), client.lock("a", scope="pool", timeout=5):
                raise KeyError("mine")
            with pytest.raises(LeaseLostError), client.lead("a", ttl=1, scope="pool", timeout=5) as lease:  # noqa: PT012
                version = client.state.get("mpreg.leaders/a", scope="pool").version
                client.state.delete("mpreg.leaders/a", scope="pool", if_version=version, consistency="linearizable")
                while lease.left_s:
                    pass

    await in_thread(work)


@pytest.mark.slow
async def test_threads_share_the_jobs_of_one_worker(address):
    def work():
        with Client(address) as client, ThreadPoolExecutor(4) as threads:
            mail = client.queue("mail", scope="pool")
            mail.put(*range(8))
            jobs = mail.work(ahead=2)
            assert sorted(job.payload for job in threads.map(lambda _: next(jobs), range(8))) == list(range(8))

    await in_thread(work)


@pytest.mark.slow
async def test_threads_share_one_client_that_nobody_opened(address):
    def work():
        client = Client(address)
        with ThreadPoolExecutor(8) as threads:
            asked = [threads.submit(client.request, "mpreg.echo", number) for number in range(64)]
            assert [each.result().payload for each in asked] == list(range(64))
        client.close()
        assert client.request("mpreg.echo", 1).payload == 1, "it connects again"
        client.close()
        client.close()

    await in_thread(work)


@pytest.mark.slow
async def test_an_interrupted_call_is_cancelled(address, monkeypatch):
    begun, cancelled = threading.Event(), threading.Event()

    async def wait(client, *args, **kwargs):
        try:
            begun.set()
            await anyio.sleep_forever()
        finally:
            cancelled.set()

    def interrupted(task):
        """Ctrl-C is pressed while the caller waits."""
        assert begun.wait(10)
        raise KeyboardInterrupt

    def work():
        with Client(address) as client:
            monkeypatch.setattr(Task, "get", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client._thread.run(wait)
            monkeypatch.undo()
            assert cancelled.wait(10)

    await in_thread(work)


@pytest.mark.slow
def test_what_is_wrong_is_told_when_the_client_is_made_or_opened():
    with pytest.raises(ConfigError):
        Client("http://hub")
    with pytest.raises(UnavailableError, match="connection refused"), Client("127.0.0.1:1", connect_timeout=0.2):
        pass


FORKING = """
import os, sys
from mpreg.sync import Client
client = Client(sys.argv[1])
def ask(who):
    print(who, client.request("mpreg.echo", who).payload, flush=True)
ask("before")
child = os.fork()
if child == 0:
    ask("child")
    if sys.argv[2] == "exit":
        sys.exit()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
ask("parent")
"""


@pytest.mark.slow
@pytest.mark.parametrize("end", ["exit", "_exit"])
async def test_parent_and_child_ask_after_a_fork_and_both_end(address, end):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, address, end]
    run = partial(subprocess.run, command, capture_output=True, text=True, timeout=20, check=False)
    done = await in_thread(run)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "before before\nchild child\nparent parent\n"


FORKING_INSIDE = """
import os, sys
from mpreg.sync import Client
from mpreg_client import ExistsError, InvalidInputError
client = Client(sys.argv[1])
client.queue("q", scope="pool").put(1, 2, 3)
values = client.state.watch("k", int, default=0, scope="pool")
print(next(values), flush=True)
with (
    client.subscribe("t") as messages,
    client.lock("l", scope="pool") as lease,
    client.semaphore("s", 1, scope="pool"),
    client.queue("q", scope="pool").work(ahead=2) as jobs,
):
    job = next(jobs)
    child = os.fork()
    if child:
        assert os.waitpid(child, 0)[1] == 0
        assert lease.left_s > 0
        job.ack()
        client.publish("t", "parent")
        print(next(messages).payload, (job := next(jobs)).payload, next(values), flush=True)
        job.ack()
    else:
        for call in (job.ack, job.nak, job.extend, jobs.__next__, messages.__next__):
            try:
                call()
            except InvalidInputError as error:
                assert "a child process cannot use the jobs" in str(error)
            else:
                raise AssertionError(call)
        try:
            client.lock("l", scope="pool", timeout=0).__enter__()
        except ExistsError:
            client.state.put("k", 1, scope="pool")
        assert next(values) == 1
if not child:
    try:
        with client.lock("l", scope="pool", timeout=0):
            print("the child has the lock of its parent")
    except Exception as error:
        print(type(error).__name__, flush=True)
"""


@pytest.mark.slow
async def test_a_child_leaves_what_its_parent_holds_and_cannot_use_it(address):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING_INSIDE, address]
    run = partial(subprocess.run, command, capture_output=True, text=True, timeout=20, check=False)
    done = await in_thread(run)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "0\nExistsError\nparent 2 1\n"


@pytest.mark.slow
def test_both_clients_are_found_below_the_package():
    program = "import mpreg; print(mpreg.sync.Client.__module__, mpreg.Client.__module__)"
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert said == "mpreg_client.sync mpreg_client.client\n"


@contextmanager
def stamped(operation):
    operation.headers["stamp"] = "blue"
    yield


async def test_a_pickled_client_has_the_same_options_and_middleware_and_a_connection_of_its_own(address):
    def work():
        with Client(address, name="plain") as client:
            client.add_middleware(stamped)
            assert copy.copy(client)._thread is client._thread
            pickled = pickle.dumps(client)
        with Client(address) as server, pickle.loads(pickled) as other:  # noqa: S301
            server.serve("who", lambda request: [request.client, request.headers["stamp"]])
            assert other.request("who", 1).payload == ["plain", "blue"]

    await in_thread(work)
