"""Ids, delays and headers of jobs, the causes of dead letters, and what operators see and do."""

import runpy
from pathlib import Path
from types import SimpleNamespace

import anyio
import msgspec
import pytest
from anyio.to_thread import run_sync
from each_kind import each_kind
from real_nodes import until

from mpreg_client import Client
from mpreg_client.runtime.loops import stop_loops
from mpreg_client.wire.jobs import CopiedJob, JobFailure, NewJob, Put, Remove, Removed, Show
from mpreg_core.errors import InvalidInputError, OverloadedError
from mpreg_queues.records import REJECTED, TIMED_OUT, TOO_OLD

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_clock")]

PROGRAMS = Path(__file__).parents[3] / "programs"
TENANT = {"tenant": "Zoë"}


@pytest.fixture
async def hub(node):
    async with node("hub", "global", "us", options={"queues": {"max_jobs": 600}}) as running:
        yield running


async def shown(hub, queue):
    return (await hub._queue_channel.ask(Show(queue, "federation", 256))).jobs


async def remove(hub, queue, **how):
    return await hub._queue_channel.remove(Remove(queue, "federation", **how))


async def reject_all(hub, reason="", attempts=1):
    async for job in hub.queue("mail").work(attempts=attempts, until_empty=True):
        await job.nak(reason=reason)


def findings(hub):
    hub.examine()
    return {it.kind: it.what for it in hub.findings() if it.kind in ("dead_letters", "queue_without_worker")}


@pytest.mark.slow
@each_kind
async def test_a_job_has_its_id_its_delay_and_its_headers_also_as_a_dead_letter(it):
    began = anyio.current_time()
    for payload in ("first", "repeat"):
        await it.queue("mail").put(payload, id="7", delay=0.2, headers={"Tenant": "Zoë"})
    job = await anext(it.queue("mail").work())
    assert anyio.current_time() - began >= 0.19
    assert (job.payload, job.headers, job.failure) == ("first", TENANT, None)
    await job.nak(reason="no route")
    assert [each async for each in it.queue("mail").work(attempts=1, until_empty=True)] == []
    dead = await anext(it.queue("mail.dead").work())
    assert (dead.headers, dead.failure) == (TENANT, JobFailure("no route", 1))


@pytest.mark.slow
async def test_wrong_arguments_store_nothing(hub):
    wrong = [{"id": each} for each in ("", 7, "x" * 999, "\ud800")] + [{"headers": {"a": "b\r\nc"}}]
    for how in wrong + [{"delay": each} for each in (-1, 1e9, "1", float("nan"))]:
        with pytest.raises(InvalidInputError):
            await hub.queue("mail").put(1, **how)
    with pytest.raises(InvalidInputError, match="one job with an id"):
        await hub.queue("mail").put(1, 2, id="7")
    with pytest.raises(InvalidInputError, match="headers"):
        await hub._queue_channel.ask(Put("mail", "federation", (NewJob(1, b"1", headers=b"["),)))
    assert await shown(hub, "mail") == ()


@pytest.mark.slow
async def test_headers_make_no_batch_too_large(hub):
    await hub.queue("mail").put(*range(400), headers={"baggage": "a" * 3000})
    assert (await hub.feature("queues").seen())[0].waiting == 400
    with pytest.raises(OverloadedError, match="is full") as caught:
        await hub.queue("mail").put(*range(400), headers={"baggage": "a" * 3000})
    assert not caught.value.definite


@pytest.mark.slow
async def test_jobs_that_fit_into_one_call_are_stored_or_refused_together(hub):
    await hub.queue("mail").put(*range(150))
    with pytest.raises(OverloadedError, match="is full") as caught:
        await hub.queue("mail").put(*[b"a" * 1000] * 500)
    assert caught.value.definite
    assert (await hub.feature("queues").seen())[0].waiting == 150


@pytest.mark.slow
async def test_each_dead_letter_has_its_cause_and_a_forgotten_job_is_logged(hub, caplog):
    for reason in ("", "ö" * 999):
        await hub.queue("mail").put(1)
        await reject_all(hub, reason, attempts=3)
    await hub.queue("mail").put(2)
    job = await anext(hub.queue("mail").work(within=0.3))
    for _ in range(4):
        await anyio.sleep(0.1)
        await job.extend()
    assert "not acknowledged" not in caplog.text
    await until(lambda: "not acknowledged" in caplog.text)
    assert caplog.text.count("queue 'mail', in attempt 1, was not acknowledged") == 1
    await reject_all(hub)
    causes = [(it.reason, it.attempts) for it in await shown(hub, "mail.dead")]
    assert causes == [(REJECTED, 3), ("ö" * 126 + "...", 3), (TIMED_OUT, 1)]


@pytest.mark.slow
async def test_the_age_of_a_delayed_job_counts_from_the_end_of_its_delay(node):
    async with node("hub", "global", "us", options={"queues": {"max_age": 0.3}}) as hub:
        await hub.queue("mail").put(1, delay=0.3)
        await hub.queue("mail").put(2)
        await anyio.sleep(0.4)
        with hub._driver.step() as core:
            core.plugin_features["queues"].clean()
        dead = await anext(hub.queue("mail.dead").work())
        assert (dead.payload, dead.failure) == (2, JobFailure(TOO_OLD, 0))
        assert len(await shown(hub, "mail")) == 1


@pytest.mark.slow
async def test_a_purge_leaves_only_what_workers_have(hub):
    mail = hub.queue("mail")
    await mail.put(1, 2, 3)
    await mail.put(4, id="later", delay=60)
    held, rejected = await anext(mail.work()), await anext(mail.work())
    await rejected.nak(60)
    assert [it.state for it in await shown(hub, "mail")] == ["working", "retrying", "waiting", "delayed"]
    assert await remove(hub, "mail", id="later") == Removed(1)
    await mail.put(*range(500))
    assert await remove(hub, "mail") == Removed(502, skipped=1)
    await held.ack()
    assert await hub.feature("queues").seen() == ()


async def test_requeues_keep_the_order_and_lose_or_double_nothing(hub):
    mail = hub.queue("mail")
    await mail.put(1, 2, 3, key="k", headers=TENANT)
    await reject_all(hub)
    await mail.put(*range(600))
    with pytest.raises(OverloadedError):
        await remove(hub, "mail.dead", requeues=True)
    await remove(hub, "mail")
    assert await remove(hub, "mail.dead", requeues=True) == Removed(3)
    await reject_all(hub)
    assert await remove(hub, "mail.dead", requeues=True) == Removed(3)
    for payload in (1, 2, 3):
        job = await anext(mail.work())
        assert (job.payload, job.attempt, job.key, job.headers, job.failure) == (payload, 1, "k", TENANT, None)
        await job.ack()
    assert await hub.feature("queues").seen() == ()


async def test_a_backup_keeps_ids_headers_delays_and_causes(node):
    async with node("hub", "global", "us") as hub:
        await hub.queue("mail").put(1, id="failed", headers=TENANT)
        await reject_all(hub, "no route")
        await hub.queue("mail").put(2, id="later", delay=600)
        lines = [msgspec.json.decode(line) async for line in hub.feature("backup").copy("global")]
    async with node("hub", "global", "us") as hub:
        (line,) = (each for each in lines if "memory" in each)
        await hub.feature("backup").put_jobs_back("global", "", msgspec.convert(line["jobs"], list[CopiedJob]))
        assert [(it.id, it.state) for it in await shown(hub, "mail")] == [("later", "delayed")]
        dead = await anext(hub.queue("mail.dead").work())
        assert (dead.headers, dead.failure) == (TENANT, JobFailure("no route", 1))


async def test_doctor_reports_dead_letters_and_only_the_backlog_that_lacks_a_worker(hub, monkeypatch):
    await hub.queue("mail").put(1)
    await reject_all(hub)
    await hub.queue("later").put(1, key="k", delay=600)
    for name in ("later", "busy", "alone"):
        await hub.queue(name).put(1, 2, key="k" if name == "later" else "")
    await anext(hub.queue("busy").work(within=600))
    await until(lambda: findings(hub))
    assert findings(hub) == {"dead_letters": "pool global has dead letters: 1 in 'mail.dead'"}
    monkeypatch.setattr("mpreg_queues.monitoring.IDLE_NS", 0)
    assert findings(hub)["queue_without_worker"] == "pool global has a backlog without a worker: 2 in 'alone'"
    gauges = ("mpreg_dead_letters", "mpreg_jobs_without_worker")
    assert [hub.counters()[name, (("pool", "global"),)] for name in gauges] == [1, 2]
    await remove(hub, "mail.dead")
    await anext(hub.queue("alone").work())
    await until(lambda: not findings(hub))


async def test_a_stop_ends_idle_loops_but_not_that_of_a_handler_or_a_later_one(hub, caplog):
    is_listening = anyio.Event()

    async def read(items):
        assert [each async for each in items] == []

    async def handle(request):
        async with client.subscribe("reply") as replies:
            is_listening.set()
            return (await anext(replies)).payload

    with anyio.fail_after(10):
        async with Client(hub.status().node.routing) as client, client.subscribe("news") as news:
            await client.serve("ask", handle)
            async with anyio.create_task_group() as tasks:
                for items in (news, jobs := client.queue("mail").work(), jobs):
                    tasks.start_soon(read, items)
                tasks.start_soon(hub.request, "ask", None)
                await is_listening.wait()
                await run_sync(stop_loops)
                await hub.publish("reply", 1)
            await hub.queue("mail").put(1)
            assert (await anext(client.queue("mail").work())).attempt == 1
            assert caplog.text.count("began after the signal to stop") == 1


async def test_the_recipe_for_results(hub):
    recipe = runpy.run_path(str(PROGRAMS / "results.py"))
    async with Client(hub.status().node.routing) as client, anyio.create_task_group() as tasks:
        tasks.start_soon(recipe["squarer"], client)
        assert await recipe["square"](client, 7) == 49
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_the_recipe_for_cron_runs_each_tick_once(hub):
    schedule, ticks = runpy.run_path(str(PROGRAMS / "cron.py"))["schedule"], []
    schedule.__globals__["time"] = SimpleNamespace(time=anyio.current_time)
    async with Client(hub.status().node.routing) as client, anyio.create_task_group() as tasks:
        for _ in range(2):
            tasks.start_soon(schedule, client, 0.25)
        while len(ticks) < 3:
            job = await anext(client.queue("reports").work())
            assert anyio.current_time() >= job.payload - 0.05
            ticks.append(job.payload)
            await job.ack()
        tasks.cancel_scope.cancel()
    assert [each - ticks[0] for each in ticks] == [0, 0.25, 0.5]


def filling(hub):
    hub.examine()
    return " ".join(it.what for it in hub.findings() if it.kind == "queue_filling")


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", "ordered"])
async def test_puts_at_one_hub_stay_within_the_limit_however_they_overlap(hub, key):
    await hub.queue("mail").put(*range(400))
    outcomes = []
    with hub._driver.step():
        for first in range(1, 1000, 100):
            jobs = tuple(NewJob(number, b"1", key) for number in range(first, first + 100))
            hub.feature("queues")._queues.act(Put("mail", "federation", jobs), outcomes.append)
    await until(lambda: len(outcomes) == 10)
    assert sum(isinstance(it, OverloadedError) for it in outcomes) == 8


@pytest.mark.slow
async def test_doctor_warns_of_a_queue_that_is_half_full(hub):
    await hub.queue("mail").put(*range(299))
    assert not filling(hub)
    await hub.queue("mail").put(299)
    assert "'mail' with 300 of at most 600 jobs" in filling(hub)


@pytest.mark.slow
async def test_full_dead_letters_stop_their_queue_with_an_error_and_a_finding(node):
    async with node("hub", "global", "us", options={"queues": {"max_jobs": 4}}) as hub:
        for _ in range(2):
            await hub.queue("mail").put(1, 2, 3)
            await reject_all(hub)
        await until(lambda: "'mail' with 6 of at most 4 dead letters" in filling(hub))
        with pytest.raises(OverloadedError, match="6 of at most 4 dead letters"):
            await hub.queue("mail").put(4)
        await hub.queue("other").put(4)
        await remove(hub, "mail.dead")
        await hub.queue("mail").put(4)


@pytest.mark.slow
async def test_abandoned_queues_leave_room_for_another(node):
    async with node("hub", "global", "us", options={"queues": {"max_bytes": 100_000}}) as hub:
        for name in ("first", "second", "third"):
            with pytest.raises(OverloadedError, match="bytes"):  # noqa: PT012
                for _ in range(100):
                    await hub.queue(name).put(b"x" * 1000)
        await hub.queue("mail").put(b"x" * 1000)
        assert len(await shown(hub, "mail")) == 1
