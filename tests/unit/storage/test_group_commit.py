"""The journals of a node: who waits for the disk is told once, and an error of one stops no other."""

import errno
import os
import shutil
import socket
import tempfile
import threading
from pathlib import Path
from unittest.mock import patch

import anyio
import pytest
from full_disks import disk_with

from mpreg_core.errors import StorageError
from mpreg_node.kernel.actions import WriteRecord
from mpreg_node.storage import group_commit as module
from mpreg_node.storage import wal
from mpreg_node.storage.group_commit import JournalWriter
from mpreg_node.storage.wal import WriteAheadLog

pytestmark = pytest.mark.anyio


async def run(journal, act, until, refused=None, done=None):
    """Run the journal, do something, wait for an event; gives what was persisted and what failed."""
    done, failures = [] if done is None else done, []
    reached = anyio.Event()

    def persisted(name, token):
        done.append((name, token))
        if until(done, failures):
            reached.set()

    def failed(error):
        failures.append(error)
        if until(done, failures):
            reached.set()

    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            await tasks.start(journal.run, persisted, failed, refused)
            act()
            await reached.wait()
            tasks.cancel_scope.cancel()
        await journal.close()
    return done, failures


async def test_many_records_share_a_sync_and_the_last_one_is_told(tmp_path, monkeypatch):
    syncs = []
    real = wal.sync_file
    monkeypatch.setattr(wal, "sync_file", lambda file, **how: (syncs.append(file), real(file, **how)))
    journal = JournalWriter(tmp_path / "n")
    assert journal.load() == {}

    def act():
        for token in range(100):
            journal.append(WriteRecord("global/consensus", token, b"%d" % token, False))

    done, _ = await run(journal, act, lambda done, failures: done[-1:] == [("global/consensus", 99)])
    assert done == sorted(done)
    assert len(done) <= len(syncs) < 10
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"global/consensus": tuple(b"%d" % token for token in range(100))}
    await again.close()


@pytest.mark.parametrize("replace", [lambda copy, to: None, lambda copy, to: to.mkdir(), shutil.copytree])
async def test_a_directory_that_is_removed_or_replaced_fails_its_journals(tmp_path, replace):
    (tmp_path / "n" / "a").mkdir(parents=True)
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    copy = shutil.copytree(tmp_path / "n", tmp_path / "copy")
    shutil.rmtree(tmp_path / "n")
    replace(copy, tmp_path / "n")
    await run(journal, lambda: None, lambda _, failures: failures)
    assert "the data directory or one of its files was removed" in journal.failure_of("a")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    "name", ["a/._00000001.log", "a/00000001 copy.log", "._a.synced", "logs/hub.log", "logs/notes.tmp"]
)
async def test_a_foreign_file_is_left_alone(tmp_path, name):
    journal = JournalWriter(tmp_path)
    journal.load()
    await run(journal, lambda: journal.append(WriteRecord("a", 1, b"x", False)), lambda done, _: done)
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("foreign")
    again = JournalWriter(tmp_path)
    assert again.load()["a"] == (b"x",)
    await again.close()
    assert (tmp_path / name).read_text() == "foreign"


async def test_in_memory_a_record_is_durable_at_once():
    journal = JournalWriter(None)
    done, _ = await run(journal, lambda: journal.append(WriteRecord("a", 1, b"x", False)), lambda done, _: done)
    assert done == [("a", 1)]


@pytest.mark.slow_except_first
@pytest.mark.usefixtures("virtual_clock")
async def test_a_full_disk_is_told_once_and_the_record_is_written_when_there_is_room(tmp_path, monkeypatch):
    before = WriteAheadLog(tmp_path / "n" / "a")
    before.open()
    before.append([b"zero"])
    before.close()
    attempts = []
    real = wal._write_all

    def full(file, data):
        attempts.append(data)
        if len(attempts) < 3:
            os.write(file, data[:3])
            raise OSError(errno.ENOSPC, "No space left on device")
        real(file, data)

    monkeypatch.setattr(module, "RETRY_S", 0.01)
    monkeypatch.setattr(wal, "_write_all", full)
    journal = JournalWriter(tmp_path / "n")
    journal.load()

    def act():
        journal.append(WriteRecord("a", 1, b"one", False))

    done, failures = await run(journal, act, lambda done, _: done)
    assert done == [("a", 1)]
    assert len(failures) == 1
    assert "No space left on device" in failures[0]
    assert journal.failure == ""
    monkeypatch.undo()
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"a": (b"zero", b"one")}
    await again.close()


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_if_no_thread_may_begin_the_record_is_written_as_soon_as_one_may(tmp_path, monkeypatch):
    real, refused = threading.Thread.start, []

    def start(thread):
        if thread.name == "mpreg disk" and len(refused) < 2:
            refused.append(thread)
            raise RuntimeError("can't start new thread")
        real(thread)

    monkeypatch.setattr(module, "RETRY_S", 0.01)
    monkeypatch.setattr(threading.Thread, "start", start)
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    done, failures = await run(
        journal, lambda: journal.append(WriteRecord("a", 1, b"one", False)), lambda done, _: done
    )
    assert (done, failures, len(refused)) == ([("a", 1)], [f"can't start new thread ({tmp_path / 'n'})"], 2)


@pytest.mark.slow
async def test_records_that_are_written_make_room_for_others(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 10)
    journal = JournalWriter(tmp_path / "n")
    journal.load()

    def until(done, _):
        if len(done) < 9:
            journal.append(WriteRecord("a", len(done), b"four", False))
        return len(done) == 9

    done, failures = await run(journal, lambda: journal.append(WriteRecord("a", 0, b"four", False)), until)
    assert ([token for _, token in done], failures) == ([*range(9)], [])


@pytest.mark.slow
async def test_after_a_record_that_did_not_fit_a_journal_takes_nothing_until_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 10)
    journal = JournalWriter(tmp_path / "n")
    journal.load()

    def act():
        for token in range(3):
            journal.append(WriteRecord("state", token, b"four", False))
        journal.append(WriteRecord("state", 3, b"", False))  # would fit, but the record before it is missing
        journal.append(WriteRecord("engine", 4, b"a vote", False))  # has room of its own

    def refused(name):
        assert [token for journal, token in done if journal == "state"] == [1], "and all before it"
        assert "to be rewritten: state" in journal.failure
        journal.append(WriteRecord("state", 5, b"", False))  # there is room again, the gap is still there
        journal.append(WriteRecord(name, 6, b"more than ten bytes", True))
        journal.append(WriteRecord("state", 7, b"", False))
        assert journal.failure == ""

    done = []
    await run(journal, act, lambda so_far, _: len(so_far) == 3, refused, done)
    assert [token for journal, token in done if journal == "state"] == [1, 7]
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"engine": (b"a vote",), "state": (b"more than ten bytes", b"")}
    await again.close()


@pytest.mark.slow
async def test_each_journal_that_lacks_a_record_is_told_of_once(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 10)
    journal, told = JournalWriter(tmp_path / "n"), []
    journal.load()

    def act():
        for name in "abc":
            journal.append(WriteRecord(name, 0, b"fits", False))
            journal.append(WriteRecord(name, 1, b"does not", False))
        journal.append(WriteRecord("b", 2, b"", True))  # the node writes it anew by itself

    def refused(name):
        told.append(name)
        if name == "a":
            journal.append(WriteRecord("a", 2, b"", True))
        journal.append(WriteRecord(name, 3, b"", False))
        if len(told) == 2:
            journal.append(WriteRecord("b", 3, b"", False))

    await run(journal, act, lambda done, _: {("a", 3), ("b", 3)} <= {*done}, refused)
    assert sorted(told) == ["a", "c"]


async def test_a_journal_that_has_nothing_to_write_rests(tmp_path):
    journal, written = JournalWriter(tmp_path / "n"), anyio.Event()
    journal.load()
    async with anyio.create_task_group() as tasks:
        await tasks.start(journal.run, lambda name, token: written.set(), None, None)
        journal.append(WriteRecord("a", 1, b"one", False))
        with anyio.fail_after(5):
            await written.wait()
            await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    await journal.close()


async def test_a_checkpoint_replaces_what_waits_so_it_always_fits(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 10)
    journal = JournalWriter(tmp_path / "n")
    journal.load()

    def act():
        for token in range(9):
            journal.append(WriteRecord("a", token, b"six %d " % token, token % 2 == 0))

    done, _ = await run(journal, act, lambda done, _: done)
    assert done == [("a", 8)]


@pytest.mark.slow_except_first
async def test_a_journal_that_has_ended_leaves_nothing_also_after_a_crash(tmp_path, monkeypatch):
    async def end():
        journal = JournalWriter(tmp_path / "n")
        assert journal.load() == {}

        def act():
            journal.append(WriteRecord("a", 1, b"all decisions", False))
            journal.append(WriteRecord("a", 2, b"", True))

        done, failures = await run(journal, act, lambda done, _: done)
        assert (done, failures) == ([("a", 2)], [])

    with monkeypatch.context() as crash:
        crash.setattr(WriteAheadLog, "remove", WriteAheadLog.close)
        await end()
    assert len(list((tmp_path / "n").glob("a/*"))) == 1
    await end()
    assert list((tmp_path / "n").glob("a*")) == []


async def test_after_a_failed_sync_nothing_counts_as_durable_any_more(tmp_path, monkeypatch):
    def fail(file, **how):
        raise OSError(errno.EIO, "sync failed")

    monkeypatch.setattr(wal, "sync_file", fail)
    monkeypatch.setattr(module, "RETRY_S", None)  # an error if it is tried again
    journal = JournalWriter(tmp_path / "n")
    journal.load()

    def act():
        journal.append(WriteRecord("a", 1, b"one", False))

    done, failures = await run(journal, act, lambda _, failures: failures)
    assert (done, len(failures)) == ([], 1)


@pytest.mark.parametrize("is_full", [False, True], ids=["a name that no file can have", "no room for one of them"])
async def test_an_error_of_one_journal_is_told_and_stops_no_other_one(tmp_path, monkeypatch, is_full):
    journal, name = JournalWriter(tmp_path / "n"), "a" if is_full else "a" * 300
    journal.load()
    real = WriteAheadLog.append

    def append(segments, records):
        if records == [b"does not fit"]:
            raise OSError(errno.ENOSPC, "No space left on device")
        real(segments, records)

    monkeypatch.setattr(WriteAheadLog, "append", append)

    def act():
        journal.append(WriteRecord(name, 1, b"does not fit", False))

    def until(done, failures):
        if not done:
            journal.append(WriteRecord(name, 2, b"two", False))
            journal.append(WriteRecord("b", 3, b"three", False))
        return ("b", 3) in done

    done, failures = await run(journal, act, until)
    too_long = f"File name too long: the journal {'a' * 80} takes no records until a restart"
    why = "No space left on device" if is_full else too_long
    assert (done, failures) == ([("b", 3)], [f"{why} ({tmp_path / 'n'})"])
    assert journal.failure == journal.failure_of(name) == failures[0]
    assert journal.failure_of("b") == (failures[0] if is_full else "")
    again = JournalWriter(tmp_path / "n")
    assert again.load()["b"] == (b"three",)
    await again.close()


async def test_a_node_that_stops_while_its_disk_is_full_leaves_no_gap_in_a_journal(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_WAITING_BYTES_MAX", 10)
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    write = os.write
    with patch.object(os, "write", disk_with(0)):

        def act():
            journal.append(WriteRecord("a", 1, b"one", False))

        def until(done, failures):
            journal.append(WriteRecord("a", 2, b"two", False))
            journal.append(WriteRecord("a", 3, b"more than waits", False))
            assert "No space left on device" in journal.failure, "and not that it is slow"
            os.write = write  # there is room again
            return True

        await run(journal, act, until)
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"a": ()}
    await again.close()


async def test_a_node_that_stops_before_a_write_began_leaves_no_gap_in_a_journal(tmp_path):
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    async with anyio.create_task_group() as tasks:
        await tasks.start(journal.run, lambda name, token: tasks.cancel_scope.cancel(), None, None)
        for token, name in enumerate("ab"):
            journal.append(WriteRecord(name, token, b"one", False))
    journal.append(WriteRecord("b", 2, b"two", False))
    await journal.close()
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"a": (b"one",), "b": (b"one", b"two")}
    await again.close()


@pytest.mark.parametrize("turns", range(6))
async def test_no_write_begins_while_a_node_stops_and_closing_writes_what_came_too_late(tmp_path, monkeypatch, turns):
    begun, ended = [], []

    class Noted(module.DiskThreads):
        def call(self, then, function, *arguments):
            begun.append(arguments)
            super().call(lambda error: (ended.append(arguments), then(error)), function, *arguments)

    monkeypatch.setattr(module, "DiskThreads", Noted)
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    async with anyio.create_task_group() as tasks:
        await tasks.start(journal.run, lambda name, token: None, None, None)
        tasks.cancel_scope.cancel()
        with anyio.CancelScope(shield=True):
            for _ in range(turns):
                await anyio.lowlevel.checkpoint()
            journal.append(WriteRecord("a", 1, b"one", False))
    await anyio.lowlevel.checkpoint()
    assert begun == ended, "a write goes on while the files are closed"
    await journal.close()
    again = JournalWriter(tmp_path / "n")
    assert again.load() == {"a": (b"one",)}
    await again.close()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*is multi-threaded:DeprecationWarning")
async def test_a_forked_child_neither_frees_nor_keeps_the_data_directory(tmp_path):
    first = JournalWriter(tmp_path / "n")
    first.load()
    ours, theirs = socket.socketpair()
    if not (child := os.fork()):
        ours.close()
        theirs.send(b".")
        theirs.recv(1)
        os._exit(0)
    with ours, theirs:
        ours.recv(1)
        with pytest.raises(StorageError, match="another running node uses this data directory"):
            JournalWriter(tmp_path / "n").load()
        await first.close()
        second = JournalWriter(tmp_path / "n")
        second.load()
        await second.close()
    os.waitpid(child, 0)


@pytest.mark.slow_except_first
async def test_a_data_directory_in_use_is_refused(tmp_path):
    first = JournalWriter(tmp_path / "n")
    first.load()
    with pytest.raises(StorageError, match="another running node uses this data directory"):
        JournalWriter(tmp_path / "n").load()
    await first.close()
    second = JournalWriter(tmp_path / "n")
    second.load()
    await second.close()


def test_a_data_directory_that_cannot_be_made_is_refused_with_its_path(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match=r"file/n: cannot use the data directory"):
        JournalWriter(tmp_path / "file" / "n").load()


async def test_a_check_finds_what_would_be_refused_and_leaves_nothing(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match=r"file/n: cannot use the data directory: Not a directory"):
        JournalWriter(tmp_path / "file" / "n").check()
    JournalWriter(tmp_path / "new" / "n").check()
    assert not (tmp_path / "new").exists()
    running = JournalWriter(tmp_path / "n")
    running.load()
    JournalWriter(tmp_path / "n").check()  # the configuration of a node that runs is valid
    await running.close()
    assert sorted(path.name for path in (tmp_path / "n").iterdir()) == ["format", "lock"]
    with pytest.raises(StorageError, match=r"^/proc/nope: cannot use the data directory: "):
        JournalWriter(Path("/proc/nope")).check()


def test_a_node_may_start_again_on_a_full_disk(tmp_path, monkeypatch):
    def full(dir):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tempfile, "TemporaryFile", full)
    JournalWriter(tmp_path / "n").check()


async def test_a_journal_that_is_closed_twice_closes_no_file_of_others(tmp_path):
    journal = JournalWriter(tmp_path / "n")
    journal.load()
    await journal.close()
    with (tmp_path / "another").open("wb") as another:  # it gets the number that the lock had
        await journal.close()
        os.fstat(another.fileno())
