"""The programs of the pages: `tests/programs` has them as files, so that mypy checks them. Here they run."""

import ast
import logging
import os
import re
import runpy
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, ForbiddenError, Operation, Request, Response

ROOT = Path(__file__).parents[3]
PROGRAMS = {path.name: path for path in (ROOT / "tests/programs").glob("*.py")}
PAGES = "".join(
    (ROOT / f"docs/{name}.md").read_text() for name in ("client", "state", "typed-services", "reference/queues")
)
NOT_SHOWN = {"billing.py", "loading.py", "test_report.py", "test_start.py"}
"""The pages have only an excerpt of these, or point to them."""

pytestmark = pytest.mark.anyio


def main_of(program):
    return runpy.run_path(str(PROGRAMS[program]))["main"]


def test_the_page_shows_the_programs_that_are_tested():
    shown = {re.match(r"# (\S+)\n|", block)[1]: block for block in re.findall(r"```python\n(.*?)```", PAGES, re.DOTALL)}
    shown.pop(None)
    assert shown == {name: path.read_text() for name, path in PROGRAMS.items() if name not in NOT_SHOWN}


@pytest.mark.slow
async def test_a_program_asks_serves_publishes_and_subscribes(node, capsys):
    hub = node("hub", "local", "us")
    async with hub:
        await main_of("orders.py")(port_of(hub))
    assert capsys.readouterr().out == "3 hub ('hub',)\norders.eu.created 7\n"


@pytest.mark.slow
async def test_a_program_sends_and_gets_values_of_its_own_types(node, capsys):
    hub = node("hub", "local", "us")
    async with hub:
        await main_of("payments.py")(port_of(hub))
    assert capsys.readouterr().out == "6\n"


@pytest.mark.slow
async def test_a_program_watches_a_value_that_another_one_raises(node, capsys):
    hub = node("hub", "global", "us")
    async with hub:
        await main_of("limits.py")(port_of(hub))
    assert capsys.readouterr().out == "at most 200 orders\nat most 300 orders\n"


@pytest.mark.slow
async def test_a_program_leads_and_holds_a_lock(node, capsys):
    tokens = []

    async def write(request):
        tokens.append(request.payload["token"])

    hub = node("hub", "global", "us")
    async with hub as running:
        await running.serve("store.write", write)
        await main_of("nightly.py")(port_of(hub))
    assert capsys.readouterr().out == "wrote the report of 2026-12-24\n"
    assert tokens[0] > 0


@pytest.mark.slow
async def test_programs_wait_for_each_other_and_share_two_places(node):
    parts, inside, most, both = [], set(), [], anyio.Event()

    async def load(request):
        part = request.payload["part"]
        inside.add(part)
        most.append(len(inside))
        if len(inside) == 2:
            both.set()
        await both.wait()
        inside.remove(part)
        parts.append(part)

    hub = node("hub", "global", "us")
    async with hub as running:
        await running.serve("store.load", load)
        await main_of("loading.py")(port_of(hub))
    assert (sorted(parts), max(most)) == ([0, 1, 2], 2)


@pytest.mark.slow
async def test_a_program_puts_jobs_and_does_them(node, capsys):
    async with node("hub", "global", "us") as hub, anyio.create_task_group() as tasks:
        tasks.start_soon(main_of("mailer.py"), str(hub.status().node.routing))
        left, printed = 2, ""
        while left or "bob" not in printed:
            await anyio.sleep(0.01)
            printed += capsys.readouterr().out
            left = sum(queue.waiting + queue.working for queue in await hub.feature("queues").seen())
        tasks.cancel_scope.cancel()
    assert printed == "a letter to ann\na letter to bob\n"


@pytest.mark.slow
async def test_a_program_that_is_not_async_asks(node, capsys):
    async with node("hub", "global", "us") as hub:
        await hub.serve("billing.total", total)
        await anyio.to_thread.run_sync(main_of("report.py"), str(hub.status().node.routing))
    assert capsys.readouterr().out == "3\n"


@pytest.mark.slow
async def test_a_program_that_is_told_to_stop_answers_every_call(node):
    hub, serve, is_over = node("hub", "local", "us"), main_of("billing.py"), anyio.Event()
    answers = []

    async def ask(client):
        while not is_over.is_set():
            answers.append((await client.request("billing.total", {"items": [1, 2]})).payload)

    async def run():
        await serve(port_of(hub))
        is_over.set()

    async with hub as running, Client(port_of(hub)) as other, anyio.create_task_group() as tasks:
        tasks.start_soon(run)
        await until(lambda: "billing.total" in running._driver.core.registry.served)
        await other.serve("billing.total", total)
        for _ in range(8):
            tasks.start_soon(ask, other)
        await until(lambda: len(answers) > 100)
        os.kill(os.getpid(), signal.SIGTERM)
    assert answers == [{"total": 3}] * len(answers)


async def total(request):
    return {"total": sum(request.payload["items"])}


@pytest.mark.slow
async def test_a_program_runs_a_node(tmp_path, capsys):
    config = tmp_path / "warehouse.yaml"
    ports = ", ".join(f"{plane}_port: 0" for plane in ("listen", "gossip", "membership", "consensus", "routing"))
    config.write_text(f"node: {{id: w, region: eu, hub_tier: local}}\nnetwork: {{listen_host: 127.0.0.1, {ports}}}\n")
    await main_of("warehouse.py")(str(config))
    assert capsys.readouterr().out == "3 w\n"


async def test_a_program_serves_an_interface_and_gets_its_error(node, capsys):
    hub = node("hub", "local", "us")
    async with hub:
        await main_of("stock.py")(port_of(hub))
    assert capsys.readouterr().out == "['tea'] 2\nonly 2\n"


@pytest.mark.slow
async def test_a_program_sends_an_array(node, capsys, own_hooks):
    pytest.importorskip("numpy")
    hub = node("hub", "local", "us")
    async with hub:
        await main_of("arrays.py")(port_of(hub))
    assert capsys.readouterr().out == "(3, 2) float32\n"


@pytest.fixture
async def excerpt(node):
    """Run the one block without a file name that has these words, beside a client. Returns its variables."""
    blocks = re.findall(r"```python\n(?!# )(.*?)```", PAGES, re.DOTALL)
    hub = node("hub", "global", "us")
    async with hub, Client(port_of(hub)) as client:
        known = runpy.run_path(str(PROGRAMS["payments.py"])) | {"client": client, "hubs": [port_of(hub)]}

        async def run(words, **given):
            (block,) = (it for it in blocks if words in it)
            names = known | given
            if running := eval(compile(block, "<page>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names):  # noqa: S307
                await running
            return names

        run.client = client
        yield run


@pytest.mark.slow
async def test_the_excerpts_about_requests_work_as_printed(excerpt, capsys, caplog):
    async def chunks():
        yield b"12345"

    await excerpt("def instalments", AsyncIterator=AsyncIterator)
    await excerpt('"billed"', Request=Request, Response=Response)
    render = (await excerpt("def render", Request=Request))["render"]
    render(Request("1", "render", [7], "hub", ("hub",)))
    assert capsys.readouterr().out == "3\n3\nacme\nrendering 7\n"
    assert (await excerpt("serving_body", chunks=chunks))["reply"].payload == {"name": "report.pdf", "size": 5}

    await excerpt("middleware", contextmanager=contextmanager, Operation=Operation, Iterator=Iterator, logging=logging)
    refund = (await excerpt("def refund"))["refund"]
    await excerpt.client.serve("refund", refund)
    with pytest.raises(ForbiddenError):
        await excerpt.client.request("refund", None)
    assert "request refund failed" in caplog.text

    async def until_stopped():
        assert await excerpt.client.discover("billing.total")

    await excerpt("drain_timeout", total=refund, until_stopped=until_stopped)


@pytest.mark.slow
async def test_the_excerpts_about_messages_and_state_work_as_printed(excerpt, capsys):
    async with excerpt.client.subscribe("jobs.*") as messages:
        await excerpt("jobs.resize")
        assert (await anext(messages)).payload == {"image": 7}
    assert (await excerpt("counter("))["hits"] == 1
    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(excerpt, "barrier(")
    await excerpt("billing.bind")
    assert capsys.readouterr().out == "orders.paid {'id': 7}\n"

    done = []

    async def worker(jobs):
        job = await anext(jobs)
        await job.ack()
        done.append(job.payload)

    await excerpt.client.queue("mail").put(*range(50))
    await excerpt("ahead=50", worker=worker)
    assert sorted(done) == [*range(50)]
