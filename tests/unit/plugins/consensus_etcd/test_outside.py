"""The model and a real etcd behave alike: every test runs against both, so the model cannot lie."""

import pytest
from etcd_members import record

from mpreg_consensus_etcd.companion import SOLE_WRITER_AFTER
from mpreg_consensus_etcd.messages import (
    END,
    Changes,
    Entry,
    HistoryCompacted,
    KeyMissing,
    Load,
    Page,
    Watch,
    Write,
    WriteProbe,
)

pytestmark = pytest.mark.anyio


@pytest.mark.slow_except_first
async def test_what_is_written_is_told_to_all_who_follow(outside):
    async with outside() as members:
        for member in ("a", "b"):
            await members.follow(member)
        made = record("k")
        members.ask("a", Write(0, made))
        first, second = [await members.next(member, Changes) for member in ("a", "b")]
        assert first.entries == second.entries == (Entry("k", first.revision, made),)
        assert first.after < first.revision


@pytest.mark.slow_except_first
async def test_a_write_counts_only_behind_the_revision_that_it_names(outside):
    async with outside() as members:
        await members.follow("a")
        first, rival, second = record("k"), record("k"), record("k")
        members.ask("a", Write(0, first))
        (held,) = (await members.next("a", Changes)).entries
        for write in (Write(0, rival), Write(0, first), Write(held.revision, second), Write(held.revision, second)):
            members.ask("a", write)
            news = await members.next("a", Changes)
            while write.record is second and not news.entries:
                news = await members.next("a", Changes)
            assert [entry.record for entry in news.entries] == ([second] if write.record is second else [])
            if write.record is second:
                break


@pytest.mark.slow_except_first
async def test_a_write_behind_a_key_that_is_gone_is_told_so(outside):
    async with outside() as members:
        await members.follow("a")
        members.ask("a", Write(7, record("k")))
        assert await members.next("a", KeyMissing) == KeyMissing("k", 7)


@pytest.mark.slow_except_first
async def test_a_touch_is_news_without_entries(outside):
    async with outside() as members:
        before = await members.follow("a")
        members.ask("a", WriteProbe())
        news = await members.next("a", Changes)
        assert news.entries == ()
        assert news.revision > before.revision
        after = await members.reached("a", Watch(news.revision, 2))
        assert (after.revision, after.store) == (news.revision, news.revision)


@pytest.mark.slow_except_first
async def test_whoever_comes_later_hears_all_after_the_revision_that_it_names(outside):
    async with outside() as members:
        await members.follow("a")
        revisions = []
        for name in ("k1", "k2", "k3"):
            members.ask("a", Write(0, record(name)))
            revisions.append((await members.next("a", Changes)).revision)
        members.ask("b", Watch(revisions[0], 1))
        heard = []
        while len(heard) < 2:
            heard += (await members.next("b", Changes)).entries
        assert [(entry.key, entry.revision) for entry in heard] == [("k2", revisions[1]), ("k3", revisions[2])]


@pytest.mark.slow_except_first
async def test_keys_are_loaded_in_pages(outside):
    async with outside() as members:
        await members.follow("a")
        names = ["b/1", "b/2", "c", "d", "e", "é", "ü"]
        for name in reversed(names):
            members.ask("a", Write(0, record(name)))
            last = await members.next("a", Changes)
        pages, cursor = [], ""
        while not pages or cursor:
            members.ask("b", Load(cursor))
            pages.append(await members.next("b", Page))
            assert pages[-1].cursor == cursor
            cursor = pages[-1].next
        assert [[entry.key for entry in page.entries] for page in pages] == [names[:3], names[3:6], names[6:]]
        assert {page.revision for page in pages} == {last.revision}


@pytest.mark.slow_except_first
async def test_an_empty_pool_is_one_empty_page(outside):
    async with outside() as members:
        members.ask("a", Load())
        page = await members.next("a", Page)
        assert (page.cursor, page.entries, page.next) == ("", (), "")


@pytest.mark.slow_except_first
async def test_history_that_was_compacted_is_lost_and_what_came_later_is_not(outside):
    async with outside() as members:
        await members.follow("a")
        revisions = []
        for name in ("k1", "k2", "k3"):
            members.ask("a", Write(0, record(name)))
            revisions.append((await members.next("a", Changes)).revision)
        members.compact(revisions[2])
        members.ask("b", Watch(revisions[0], 1))
        assert await members.next("b", HistoryCompacted) == HistoryCompacted(revisions[0])
        members.ask("c", Watch(revisions[1], 1))
        assert [entry.key for entry in (await members.next("c", Changes)).entries] == ["k3"]


@pytest.mark.slow_except_first
async def test_a_member_that_has_written_alone_for_a_while_still_hears_of_others(outside):
    async with outside() as members:
        for member in ("a", "b"):
            await members.follow(member)
        for number in range(2 * SOLE_WRITER_AFTER):
            members.ask("a", Write(0, record(f"k{number}")))
            await members.next("a", Changes)
        for name in ("first", "second"):
            made = record(name)
            members.ask("b", Write(0, made))
            while made not in [entry.record for entry in (await members.next("a", Changes)).entries]:
                pass


@pytest.mark.slow_except_first
async def test_nothing_is_written_after_the_end(outside):
    async with outside() as members:
        await members.follow("a")
        members.ask("a", Write(0, record("k")))
        (held,) = (await members.next("a", Changes)).entries
        members.ask("a", Write(0, record(END)))
        while not (await members.next("a", Changes)).entries:
            pass
        for write in (Write(held.revision, record("k")), Write(0, record("new")), Write(0, record(END))):
            members.ask("a", write)
            assert (await members.next("a", Changes)).entries == ()
        members.ask("a", Load())
        assert [entry.key for entry in (await members.next("a", Page)).entries] == [END, "k"]
