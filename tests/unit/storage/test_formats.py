"""The number of a data directory's format, its migration, and records that cannot be decoded."""

import errno
import os
import re

import pytest
from msgspec import msgpack

from mpreg_core.errors import StorageError
from mpreg_node import Node
from mpreg_node.config.load import read_config
from mpreg_node.kernel.bindings import PersistentState, decode_remembered
from mpreg_node.storage import group_commit
from mpreg_node.storage.folders import folder_of
from mpreg_node.storage.formats import FORMAT
from mpreg_node.storage.group_commit import JournalWriter
from mpreg_node.storage.wal import WriteAheadLog

OF_FORMAT_1 = [3, []]


def write(folder, journal, record):
    log = WriteAheadLog(folder / folder_of(journal))
    log.open()
    log.checkpoint(msgpack.encode(record))
    log.close()


def load(folder):
    writer = JournalWriter(folder)
    try:
        return writer.load()
    finally:
        writer.release()


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def fail_with(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


def hub_in(folder):
    network = dict.fromkeys(("gossip_port", "membership_port", "consensus_port", "routing_port"), 0)
    node = {"id": "hub", "hub_tier": "global", "region": "eu", "data_dir": str(folder)}
    config, problems = read_config(data={"node": node, "network": network | {"listen_host": "127.0.0.1"}}, env={})
    assert not problems
    return Node(config, services=False)


def test_a_new_directory_gets_the_number(tmp_path):
    assert load(tmp_path) == {}
    assert (tmp_path / "format").read_text() == f"{FORMAT}\n"


@pytest.mark.parametrize(
    ("record", "scope"),
    [
        (OF_FORMAT_1, "pool"),
        ([3, [], {}, [], True], "federation"),
        (PersistentState(3), None),
        (PersistentState(3, data_scope="pool"), "pool"),
    ],
)
def test_the_migration_stores_the_default_scope_of_the_formats_1_and_2(tmp_path, record, scope):
    write(tmp_path, "node", record)
    for _ in range(2):
        remembered = decode_remembered(load(tmp_path)["node"])
        assert (remembered.incarnation, remembered.data_scope) == (3, scope)


STEPS = [(WriteAheadLog, "checkpoint"), (group_commit, "write_format")]


@pytest.mark.parametrize("step", STEPS)
def test_an_interrupted_migration_runs_again(tmp_path, monkeypatch, step):
    write(tmp_path, "node", OF_FORMAT_1)
    with monkeypatch.context() as patch:
        patch.setattr(*step, fail_with(errno.EIO))
        with pytest.raises(StorageError, match="cannot use the data directory"):
            load(tmp_path)
    assert not (tmp_path / "format").exists()
    assert decode_remembered(load(tmp_path)["node"]).data_scope == "pool"


def test_a_journal_that_is_restored_from_an_old_copy_is_migrated_too(tmp_path):
    load(tmp_path)
    write(tmp_path, "node", OF_FORMAT_1)
    assert decode_remembered(load(tmp_path)["node"]).data_scope == "pool"


@pytest.mark.parametrize("step", STEPS)
def test_a_full_disk_postpones_the_number_and_not_the_start(tmp_path, monkeypatch, step):
    write(tmp_path, "node", OF_FORMAT_1)
    monkeypatch.setattr(*step, fail_with(errno.ENOSPC))
    assert decode_remembered(load(tmp_path)["node"]).data_scope == "pool"
    assert not (tmp_path / "format").exists()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{FORMAT + 1}\n", f"got format {FORMAT + 1}, which a later release wrote; nothing was changed: start that"),
        ("", "expected the number of the data directory's format, got ''"),
        ("\0\0", "restore the file from a copy"),
    ],
)
def test_a_directory_of_an_unknown_format_is_refused_untouched(tmp_path, text, message):
    write(tmp_path, "node", OF_FORMAT_1)
    (tmp_path / "node/00000009.tmp").write_text("opening the log would delete this")
    (tmp_path / "lock").touch()
    (tmp_path / "format").write_text(text)
    before = files_in(tmp_path)
    for attempt in (JournalWriter(tmp_path).check, lambda: load(tmp_path)):
        with pytest.raises(StorageError, match=message):
            attempt()
    assert files_in(tmp_path) == before


def test_a_directory_whose_migration_meets_an_unreadable_record_gets_no_number(tmp_path):
    write(tmp_path, "node", "junk")
    with pytest.raises(StorageError, match=f"^{re.escape(str(tmp_path))}/node, record 0: cannot decode"):
        load(tmp_path)
    assert not (tmp_path / "format").exists()


@pytest.mark.anyio
@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    "journal", ["node", "state", "clusters", "custody", "restores", "swap", "global/engine", "global/consensus"]
)
async def test_an_unreadable_record_stops_the_start_and_stays(tmp_path, journal):
    load(folder := tmp_path / "hub")
    write(folder, journal, "junk")
    before = files_in(folder / folder_of(journal))
    with pytest.raises(StorageError, match=r"cannot decode this record.*restore the journal from a copy") as caught:
        async with hub_in(tmp_path):
            pass
    assert caught.value.where == f"{folder / folder_of(journal)}, record 0"
    assert files_in(folder / folder_of(journal)) == before


@pytest.mark.anyio
@pytest.mark.slow
async def test_an_unreadable_cache_is_logged_and_the_journal_of_an_absent_plugin_stays(tmp_path, caplog):
    for journal in ("witness", "absent"):
        write(tmp_path / "hub", journal, "junk")
    async with hub_in(tmp_path):
        pass
    assert "the journal witness has lost acknowledged records: its record 0 cannot be decoded" in caplog.text
    assert load(tmp_path / "hub")["absent"] == (msgpack.encode("junk"),)
