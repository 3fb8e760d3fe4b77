"""The files of a journal: what was acknowledged survives, what was torn is cut, damage is never guessed away."""

import errno
import os
import stat
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest
from full_disks import disk_with
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_core import durable_files
from mpreg_core.errors import StorageError
from mpreg_node.storage import wal as module
from mpreg_node.storage.wal import WriteAheadLog


def reopened(folder):
    return WriteAheadLog(folder).open()


def newest(folder: Path) -> Path:
    return max(folder.glob("*.log"))


class Power:
    """What a power cut leaves of a folder: files as they were last synced, by the names that were last synced."""

    def __init__(self):
        self.names = {}  # of each folder: name -> inode
        self.bytes = {}  # of each file

    def sync(self, file):
        state = os.fstat(file)
        if stat.S_ISDIR(state.st_mode):
            inner = {name: os.stat(name, dir_fd=file) for name in os.listdir(file)}
            self.names[state.st_ino] = {name: each.st_ino for name, each in inner.items()}
            for each in inner.values():
                if stat.S_ISDIR(each.st_mode):
                    self.names.setdefault(each.st_ino, {})
        else:
            self.bytes[state.st_ino] = os.pread(file, state.st_size, 0)

    def cut(self, folder, into):
        """Write what is left of `folder` to a new folder."""
        left = [(folder.stat().st_ino, into)]  # grows
        for inode, place in left:
            if inode in self.names:
                place.mkdir()
                left += [(inner, place / name) for name, inner in self.names[inode].items()]
            else:
                place.write_bytes(self.bytes.get(inode, b""))
        for _, place in left:
            file = os.open(place, os.O_RDONLY)
            self.sync(file)
            os.close(file)

    @contextmanager
    def on(self):
        with patch.object(os, "fsync", self.sync), patch.object(os, "fdatasync", self.sync):
            yield self


RECORDS = st.lists(st.binary(max_size=20), min_size=1, max_size=3)
STEPS = st.lists(
    st.tuples(st.just("append"), RECORDS, st.none() | st.integers(0, 40))
    | st.tuples(st.just("checkpoint"), st.binary(max_size=20), st.none() | st.integers(0, 40))
    | st.tuples(st.sampled_from(["power cut", "restart"]), st.none(), st.none()),
    max_size=12,
)
"""What happens, with what, and after how many bytes the disk is full."""


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(STEPS)
def test_no_power_cut_and_no_full_disk_loses_or_adds_a_record(steps):
    expected = []
    with TemporaryDirectory() as root, Power().on() as power, small_files():
        life = Path(root) / "0"
        life.mkdir()
        segments = WriteAheadLog(life / "node" / "journal")
        assert segments.open() == []
        for number, (what, records, room) in enumerate([*steps, ("power cut", None, None)], start=1):
            if what in ("append", "checkpoint"):
                with patch.object(os, "write", disk_with(room)):
                    try:
                        getattr(segments, what)(records)
                    except OSError:
                        assert room is not None
                    else:
                        expected = [*expected, *records] if what == "append" else [records]
                continue
            segments.close()
            if what == "power cut":
                life, before = Path(root) / str(number), life
                power.cut(before, life)
            segments = WriteAheadLog(life / "node" / "journal")
            assert segments.open() == expected
        segments.close()


def small_files():
    return patch.multiple(module, JOURNAL_SEGMENT_BYTES=60, JOURNAL_AHEAD_BYTES=30)


def test_records_come_back_in_order_and_half_a_segment_is_removed(tmp_path):
    (tmp_path / "00000002.tmp").write_bytes(b"half")
    segments = WriteAheadLog(tmp_path)
    assert segments.open() == []
    segments.append([b"one", b""])
    segments.append([b"three"])
    segments.close()
    assert reopened(tmp_path) == [b"one", b"", b"three"]
    assert list(tmp_path.glob("*.tmp")) == []


def test_a_checkpoint_replaces_what_came_before(tmp_path):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"old"])
    segments.checkpoint(b"base")
    segments.append([b"new"])
    segments.close()
    assert reopened(tmp_path) == [b"base", b"new"]
    assert len(list(tmp_path.glob("*.log"))) == 1


def test_a_crash_between_a_checkpoint_and_the_removal_of_the_older_leaves_the_checkpoint(tmp_path, monkeypatch):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"old"])
    monkeypatch.setattr(WriteAheadLog, "_live_segments", lambda self: [])
    segments.checkpoint(b"base")
    monkeypatch.undo()
    segments.close()
    assert len(list(tmp_path.glob("*.log"))) == 2
    assert reopened(tmp_path) == [b"base"]


def test_a_crash_during_a_checkpoint_leaves_the_older_records(tmp_path, monkeypatch):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"old"])

    def fail(file):
        raise OSError(errno.EIO, "sync failed")

    monkeypatch.setattr(durable_files, "sync_file", fail)
    with pytest.raises(OSError, match="sync failed"):
        segments.checkpoint(b"base")
    monkeypatch.undo()
    segments.close()
    assert reopened(tmp_path) == [b"old"]


PAGE = 8


@pytest.mark.slow
@given(st.lists(RECORDS, max_size=3), RECORDS, st.sets(st.integers(0, 20)))
def test_a_power_cut_may_take_any_page_of_the_last_write_and_nothing_else(acknowledged, last, missing):
    with TemporaryDirectory() as root, patch.object(module, "JOURNAL_AHEAD_BYTES", 100):
        segments = WriteAheadLog(Path(root))
        segments.open()
        segments.append([b"so that there is a file"])
        for records in acknowledged:
            segments.append(records)
        before = newest(Path(root)).read_bytes()
        segments.append(last)
        segments.close()
        after = bytearray(newest(Path(root)).read_bytes())
        first = next(at for at in range(len(after)) if after[at] != [*before, *bytes(len(after))][at]) // PAGE
        for page in missing:
            at = slice((first + page) * PAGE, (first + page + 1) * PAGE)
            after[at] = before[at].ljust(len(after[at]), b"\0")
        newest(Path(root)).write_bytes(after)
        expected = [b"so that there is a file", *(record for records in acknowledged for record in records)]
        again = WriteAheadLog(Path(root))
        found = again.open()
        again.append([b"next"])
        again.close()
        assert found[: len(expected)] == expected
        assert found[len(expected) :] == last[: len(found) - len(expected)]
        assert reopened(Path(root)) == [*found, b"next"]


def test_a_segment_that_is_torn_although_another_follows_it_refuses_to_start(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "JOURNAL_SEGMENT_BYTES", 20)
    segments = WriteAheadLog(tmp_path)
    segments.open()
    for record in (b"1234", b"5678"):
        segments.append([record])
    segments.close()
    first, _ = sorted(tmp_path.iterdir())
    first.write_bytes(first.read_bytes().replace(b"1234", b"12\0\0"))
    with pytest.raises(StorageError, match=r"00000001\.log at byte 48: the journal is corrupt"):
        reopened(tmp_path)


def test_a_torn_write_is_cut_off_also_if_a_value_in_it_looks_like_a_mark(tmp_path):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"kept"])
    segments.append([b"torn " + module._mark(7) + b" end"])
    segments.close()
    newest(tmp_path).write_bytes(newest(tmp_path).read_bytes().replace(b" end", bytes(4)))
    assert reopened(tmp_path) == [b"kept"]


def test_what_was_read_is_on_the_disk_before_anybody_builds_on_it(tmp_path):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"perhaps not synced"])
    segments.close()
    with Power().on() as power:
        assert reopened(tmp_path) == [b"perhaps not synced"]
    assert newest(tmp_path).stat().st_ino in power.bytes


def test_a_segment_without_sync_marks_is_read_and_goes_on(tmp_path):
    (tmp_path / "00000002.base.log").write_bytes(bytes.fromhex("040000008e0684eb62617365"))
    segments = WriteAheadLog(tmp_path)
    assert segments.open() == [b"base"]
    segments.append([b"new"])
    segments.close()
    assert reopened(tmp_path) == [b"base", b"new"]


def test_a_journal_that_is_written_for_long_has_one_file_and_keeps_one_open(tmp_path):
    (tmp_path / "00000001.tmp").write_bytes(b"a crash left it")
    segments, before = WriteAheadLog(tmp_path), len(os.listdir("/dev/fd"))
    segments.open()
    for _ in range(5):
        segments.append([b"record"])
        with patch.object(os, "write", disk_with(10)), pytest.raises(OSError, match="No space left"):
            segments.checkpoint(b"too much")
        assert not list(tmp_path.glob("*.tmp")), "it takes no room on a disk that is full"
        segments.checkpoint(b"base")
        assert [file.suffixes for file in tmp_path.iterdir()] == [[".base", ".log"]]
        assert len(os.listdir("/dev/fd")) == before + 1
    segments.close()
    assert len(os.listdir("/dev/fd")) == before


@pytest.mark.parametrize("at", range(16, 52))
def test_damage_in_what_was_acknowledged_refuses_to_start_and_names_the_place(tmp_path, at):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.append([b"first", b"second"])
    segments.append([b"third"])
    segments.close()
    data = bytearray(newest(tmp_path).read_bytes())
    data[at] ^= 1
    newest(tmp_path).write_bytes(data)
    with pytest.raises(StorageError, match=r"00000001\.log at byte \d+: the journal is corrupt"):
        reopened(tmp_path)


def test_a_damaged_checkpoint_refuses_to_start(tmp_path):
    segments = WriteAheadLog(tmp_path)
    segments.open()
    segments.checkpoint(b"base")
    segments.close()
    newest(tmp_path).write_bytes(newest(tmp_path).read_bytes().replace(b"base", b"vase"))
    with pytest.raises(StorageError, match=r"00000001\.base\.log at byte 0: the journal is corrupt"):
        reopened(tmp_path)


@pytest.mark.slow
def test_a_checkpoint_of_any_size_comes_back(tmp_path, monkeypatch):
    size, file = 65 * 1024 * 1024, tmp_path / "00000001.base.log"
    monkeypatch.setattr(module, "_checksum", lambda record: 0)
    file.write_bytes(module._HEAD.pack(size, 0))
    os.truncate(file, module._HEAD.size + size)
    assert [len(record) for record in reopened(tmp_path)] == [size]
