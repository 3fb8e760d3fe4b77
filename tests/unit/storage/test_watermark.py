"""A data directory whose journal has lost acknowledged records is refused, or salvaged if the node has peers."""

import shutil

import anyio
import pytest

from mpreg_core.errors import StorageError
from mpreg_node.storage import wal
from mpreg_node.storage.group_commit import JournalWriter
from mpreg_node.storage.wal import WriteAheadLog
from mpreg_node.storage.watermark import Watermark

RECORDS = tuple(b"record %d" % number for number in range(6))
FIRST, MIDDLE, LAST = "j/00000001.base.log", "j/00000002.log", "j/00000003.log"


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A data directory with one journal of three segments, with two records each."""
    monkeypatch.setattr(wal, "JOURNAL_SEGMENT_BYTES", 70)
    log = log_in(tmp_path)
    log.open()
    log.checkpoint(RECORDS[0])
    for record in RECORDS[1:]:
        log.append([record])
    log.close()
    return tmp_path


def log_in(data):
    return WriteAheadLog(data / "j", Watermark(data / "j"))


def loaded(data, *, has_peers=False):
    writer = JournalWriter(data)
    try:
        return writer.load(lambda whole: has_peers).get("j"), writer.losses.get("j")
    finally:
        anyio.run(writer.close)


def changed(name, change):
    return lambda data: (data / name).write_bytes(change((data / name).read_bytes()))


def zeroed_from(word):
    return lambda whole: whole.partition(word)[0].ljust(len(whole), b"\0")


DAMAGES = {
    "cut in a record": (changed(LAST, lambda whole: whole.partition(b"ord 5")[0]), 5),
    "cut between records": (changed(LAST, lambda whole: whole[: whole.index(b"record 4") + 8]), 5),
    "zeroed": (changed(LAST, zeroed_from(b"record 4")), 4),
    "emptied": (changed(LAST, lambda whole: b""), 4),
    "a flipped bit": (changed(MIDDLE, lambda whole: whole.replace(b"record 2", b"secord 2")), 2),
    "an earlier segment cut": (changed(MIDDLE, lambda whole: whole[: whole.index(b"record 2") + 8]), 3),
    "the checkpoint zeroed": (changed(FIRST, lambda whole: bytes(len(whole))), 0),
    "the last segment missing": (lambda data: (data / LAST).unlink(), 4),
    "a middle segment missing": (lambda data: (data / MIDDLE).unlink(), 2),
    "the first segment missing": (lambda data: (data / FIRST).unlink(), 0),
    "the folder missing": (lambda data: shutil.rmtree(data / "j"), 0),
    "the watermark emptied": (changed("j.synced", lambda whole: b""), 6),
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("damage", DAMAGES)
def test_each_loss_is_noticed_until_the_journal_is_written_again(data, damage):
    do, left = DAMAGES[damage]
    do(data)
    with pytest.raises(StorageError, match=r"the journal (is corrupt|has lost acknowledged records)"):
        loaded(data)
    for _ in range(2):
        records, loss = loaded(data, has_peers=True)
        assert (records, bool(loss)) == (RECORDS[:left], True)
    log = log_in(data)
    log.salvage()
    log.append([b"next"])
    log.close()
    assert loaded(data) == ((*RECORDS[:left], b"next"), None)


def test_what_follows_the_damage_is_kept_for_the_operator(data):
    DAMAGES["a flipped bit"][0](data)
    loaded(data, has_peers=True)
    kept = b"".join(file.read_bytes() for file in data.glob("j/*.damaged"))
    assert [record for record in RECORDS if record in kept] == [*RECORDS[3:]]


def test_a_watermark_that_a_power_cut_left_behind_and_a_torn_write_are_no_loss(data):
    older, log = (data / "j.synced").read_bytes(), log_in(data)
    log.open()
    log.append([b"acknowledged"])
    log.append([b"torn"])
    log.close()
    (data / "j.synced").write_bytes(older)
    changed("j/00000004.log", zeroed_from(b"torn"))(data)
    assert loaded(data) == ((*RECORDS, b"acknowledged"), None)


@pytest.mark.slow
def test_a_log_without_a_watermark_gets_one_when_it_is_opened(data):
    (data / "j.synced").unlink()
    assert loaded(data) == (RECORDS, None)
    (data / LAST).unlink()
    assert loaded(data, has_peers=True) == (RECORDS[:4], "expected 288 bytes, got 184")


def test_a_journal_that_has_ended_is_not_missed(data):
    log = log_in(data)
    log.open()
    log.remove()
    assert loaded(data) == (None, None)
