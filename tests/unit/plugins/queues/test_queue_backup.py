"""Jobs in backups: none is lost, and none that was done since comes again if the pool can know it."""

from base64 import b64decode

import msgspec
import pytest
from real_nodes import until

from mpreg_core.errors import NotFoundError, OverloadedError
from mpreg_queues import backup
from mpreg_queues.deduplication import DeduplicationIndex

pytestmark = pytest.mark.anyio


async def copied(hub):
    """The lines of a backup that have jobs, and how many jobs there are by its end."""
    lines = [msgspec.json.decode(line) async for line in hub.feature("backup").copy("local:hub")]
    return [line for line in lines if "memory" in line], lines[-1].get("jobs", 0)


async def put_back(hub, lines):
    for line in lines:
        jobs = [(queue, id, b64decode(payload), key, at) for queue, id, payload, key, at in line["jobs"]]
        await hub.feature("backup").put_jobs_back("local:hub", line["memory"], jobs)


async def done(hub, *queues):
    """The jobs that wait, by queue. A worker does them."""
    found = []
    for name in queues:
        async for job in hub.queue(name, scope="pool").work(until_empty=True):
            found.append((name, job.payload, job.key))
            await job.ack()
    return found


@pytest.mark.slow
async def test_a_pool_that_lost_its_disks_gets_all_jobs_back_in_order(node, monkeypatch):
    monkeypatch.setattr(backup, "PART_BYTES", 250)
    async with node("hub", "local", "us") as hub:
        assert await copied(hub) == ([], 0)
        for number in range(6):
            await hub.queue("mail", scope="pool").put(number, key="k" * (number % 2))
        await hub.queue("bills", scope="pool").put(b"\xff")
        assert (await anext(hub.queue("mail", scope="pool").work())).payload == 0
        lines, count = await copied(hub)
        assert (len(lines), count) == (3, 7)
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put("new")
        for _ in range(2):  # a restore that broke off is repeated
            await put_back(hub, lines)
        found = await done(hub, "mail", "bills")
        assert sorted(found, key=str) == sorted(
            [("mail", number, "k" * (number % 2)) for number in range(6)]
            + [("mail", "new", ""), ("bills", b"\xff", "")],
            key=str,
        )
        assert [payload for _, payload, key in found if key] == [1, 3, 5]


@pytest.mark.slow
async def test_jobs_that_were_done_after_the_copy_do_not_come_again(node):
    async with node("hub", "local", "us", durable=True) as hub:
        await hub.queue("mail", scope="pool").put("a", "b")
        job = await anext(hub.queue("mail", scope="pool").work())
        lines, _ = await copied(hub)
        await job.ack()
    async with node("hub", "local", "us", durable=True) as hub:
        await put_back(hub, lines)
        assert await done(hub, "mail") == [("mail", "b", "")]
        await hub.queue("mail", scope="pool").put("c")
        await put_back(hub, lines)
        assert await done(hub, "mail") == [("mail", "c", "")]


@pytest.mark.slow
async def test_a_pool_that_was_recovered_does_not_rely_on_what_it_knows(node):
    async with node("hub", "local", "us") as hub:
        await hub.queue("mail", scope="pool").put("a")
        lines, _ = await copied(hub)
        assert await done(hub, "mail") == [("mail", "a", "")]
        hub.feature("queues")._queues.brokers["local:hub"].job_index.ids = DeduplicationIndex()  # as long after the job
        await put_back(hub, lines)
        assert await done(hub, "mail") == []
        await hub.feature("queues").rename("local:hub")
        await put_back(hub, lines)
        assert await done(hub, "mail") == [("mail", "a", "")]


@pytest.mark.slow
async def test_a_pool_of_others_is_not_found(node):
    async with node("hub", "local", "us") as hub:
        with pytest.raises(NotFoundError, match="this node is not in pool local:x"):
            await hub.feature("queues").put_back("local:x", "", [])


def jobs_of(queues):
    return [(queue, number, b"1", "", (number % 1_000, 1, 0)) for number, queue in enumerate(queues)]


async def test_a_check_counts_only_the_jobs_that_are_missing(node):
    async with node("hub", "local", "us", options={"queues": {"max_jobs": 3}}) as hub:
        backups, jobs = hub.feature("backup"), jobs_of(["mail"] * 5)
        await backups.put_jobs_back("local:hub", "lost", jobs[:1])
        needs = await backups.check("local:hub", (), "lost", jobs)
        assert needs["jobs in the queue mail (2 times `max_jobs`)"] == (4, 5)
        assert [queue.waiting for queue in await hub.feature("queues").seen("pool")] == [1]


@pytest.mark.slow
async def test_a_backup_without_a_history_id_does_not_rely_on_the_slots_of_a_new_pool(node):
    async with node("hub", "local", "us") as hub:
        await hub.queue("new", scope="pool").put(0)
        await hub.feature("backup").put_jobs_back("local:hub", "", jobs_of(["mail"] * 300))
        assert [queue.waiting for queue in await hub.feature("queues").seen("pool")] == [300, 1]


@pytest.mark.slow
async def test_a_queue_that_was_over_its_limits_is_restored_with_the_same_settings(node):
    async with node("hub", "local", "us", options={"queues": {"max_jobs": 3, "max_bytes": 3}}) as hub:
        await hub.feature("backup").put_jobs_back("local:hub", "", jobs_of(["mail"] * 6))
        with pytest.raises(OverloadedError):
            await hub.feature("backup").put_jobs_back("local:hub", "", jobs_of(["mail"] * 7))
        assert len(await done(hub, "mail")) == 6


@pytest.mark.slow
async def test_a_queue_that_each_member_filled_at_once_is_restored_with_the_same_settings(node):
    options = {"queues": {"max_jobs": 3}}
    async with (
        (above := node("hub", "local", "us", options=options)) as hub,
        node("a", "cluster", "us", above, options=options),
        node("b", "cluster", "us", above, options=options),
    ):
        await until(lambda: len(hub.members()) == 3)
        needs = await hub.feature("backup").check("local:hub", (), "", jobs_of(["mail"] * 9))
        assert needs["jobs in the queue mail (3 times `max_jobs`)"] == (9, 9)
        await hub.feature("backup").put_jobs_back("local:hub", "", jobs_of(["mail"] * 9))
        assert len(await done(hub, "mail")) == 9


@pytest.mark.slow
async def test_more_restored_jobs_than_a_queue_takes_become_dead_letters(node):
    async with node("hub", "local", "us", options={"queues": {"max_jobs": 3, "max_age": 0.001}}) as hub:
        await hub.feature("backup").put_jobs_back("local:hub", "", jobs_of(["mail"] * 6))
        index = hub.feature("queues")._queues.brokers["local:hub"].job_index

        def has_moved_them():
            with hub._driver.step() as core:
                core.plugin_features["queues"].clean()
            return "mail" not in index.queues or not index.queue("mail").count

        await until(has_moved_them)
