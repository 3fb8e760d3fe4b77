"""Files are synced before they get their names, and their folders after that."""

import errno
import fcntl
import os
from pathlib import Path

import pytest

from mpreg_core import durable_files
from mpreg_core.durable_files import OWNER_ONLY, appending, creating, replacing, sync_file


@pytest.fixture
def syncs(monkeypatch, tmp_path):
    """Each `fsync`: of a folder or not, and the files that `tmp_path` had then."""

    def sync(descriptor):
        is_folder = os.path.samestat(os.fstat(descriptor), tmp_path.stat())
        noted.append((is_folder, {it.name: it.read_bytes() for it in tmp_path.iterdir()}))

    noted = []
    monkeypatch.setattr(durable_files, "FULL_SYNC", None)
    monkeypatch.setattr(os, "fsync", sync)
    return noted


@pytest.mark.parametrize(("opened", "first_name"), [(replacing, "a.part"), (creating, "a"), (appending, "a")])
def test_the_content_is_synced_first_and_the_name_last(tmp_path, syncs, opened, first_name):
    with opened(tmp_path / "a") as file:
        file.write(b"new")
    assert syncs == [(False, {first_name: b"new"}), (True, {"a": b"new"})]


@pytest.mark.parametrize(("opened", "name"), [(replacing, "old"), (creating, "new"), (appending, "old")])
def test_a_failed_sync_leaves_the_folder_as_it_was(tmp_path, monkeypatch, syncs, opened, name):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "full")

    (tmp_path / "old").write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="sync failed: full"), opened(tmp_path / name) as file:
        file.write(b"new")
    assert {it.name: it.read_bytes() for it in tmp_path.iterdir()} == {"old": b"old"}


def test_a_secret_is_not_written_to_a_readable_part_that_a_killed_writer_left(tmp_path, syncs):
    (tmp_path / "a.part").touch(0o644)
    with replacing(tmp_path / "a", OWNER_ONLY) as file:
        assert Path(file.name).stat().st_mode & 0o777 == OWNER_ONLY


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
@pytest.mark.parametrize(("mode_max", "owner"), [(None, (1, 2)), (OWNER_ONLY, (0, os.getegid()))])
def test_a_file_keeps_its_owner_and_group_unless_it_is_a_secret(tmp_path, syncs, mode_max, owner):
    (path := tmp_path / "a").touch()
    os.chown(path, 1, 2)
    with replacing(path, mode_max=mode_max):
        pass
    assert (path.stat().st_uid, path.stat().st_gid) == owner


def test_the_part_of_a_read_only_file_is_writable_whenever_a_kill_could_leave_it(tmp_path, monkeypatch, syncs):
    (path := tmp_path / "a").touch(0o400)
    modes = []
    monkeypatch.setattr(
        os, "fsync", lambda _: modes.extend(it.stat().st_mode & 0o777 for it in tmp_path.glob("*.part"))
    )
    with replacing(path):
        pass
    assert (modes, path.stat().st_mode & 0o777) == ([0o600], 0o400)


@pytest.mark.parametrize(("refusal", "fallbacks"), [(0, 0), (errno.ENOTSUP, 2), (errno.EINVAL, 2)])
def test_macos_gets_a_full_sync_unless_the_file_system_refuses_it(tmp_path, monkeypatch, syncs, refusal, fallbacks):
    def control(descriptor, command):
        commands.append(command)
        if refusal:
            raise OSError(refusal, os.strerror(refusal))

    commands = []
    monkeypatch.setattr(durable_files, "FULL_SYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", control)
    with replacing(tmp_path / "a"):
        pass
    assert (commands, len(syncs)) == ([51, 51], fallbacks)


def test_a_full_sync_that_fails_is_not_covered_by_a_weaker_one(monkeypatch, syncs):
    def control(descriptor, command):
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(durable_files, "FULL_SYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", control)
    with pytest.raises(OSError, match="sync failed: broken"):
        sync_file(0)
