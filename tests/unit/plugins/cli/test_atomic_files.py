"""How a backup or a recording replaces its predecessor."""

import os
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from mpreg_cli.operate.security.issuance import signing_authority, write_authority
from mpreg_cli.operate.security.revocation import ISSUED, REVOKED, revoke
from mpreg_cli.program.files import write_atomically
from mpreg_core import ConfigError


def write(file, lines):
    return write_atomically(file, lines, "backup", Path.read_text)


def test_a_second_writer_is_refused_and_harms_neither_file(tmp_path, capsys):
    write(file := tmp_path / "copy", ["old"])

    def lines():
        yield "a" * 100_000
        with pytest.raises(SystemExit):
            write(file, ["second"])
        assert file.read_text() == "old\n"
        yield "b"

    assert write(file, lines()) == file.read_text() == "a" * 100_000 + "\nb\n"
    assert "another command is writing it" in capsys.readouterr().err


def test_a_link_and_the_mode_stay_and_the_part_of_a_killed_writer_goes(tmp_path):
    (file := tmp_path / "copy").touch(0o600)
    (link := tmp_path / "latest").symlink_to(file)
    (tmp_path / "copy.part").write_text("longer than the new one")
    write(link, ["new"])
    assert (link.is_symlink(), file.read_text(), file.stat().st_mode & 0o777) == (True, "new\n", 0o600)
    assert sorted(tmp_path.iterdir()) == [file, link]


@pytest.mark.parametrize(("umask", "mode"), [(0o022, 0o640), (0o077, 0o600)])
def test_a_new_backup_is_private_and_a_later_one_keeps_its_mode_within_the_umask(tmp_path, request, umask, mode):
    request.addfinalizer(partial(os.umask, os.umask(umask)))
    write(file := tmp_path / "copy", ["old"])
    assert file.stat().st_mode & 0o777 == 0o600
    file.chmod(0o640)
    write(file, ["new"])
    assert file.stat().st_mode & 0o777 == mode


@pytest.mark.slow
def test_a_revocation_list_that_cannot_be_replaced_names_the_folder_behind_its_link(tmp_path):
    write_authority(tmp_path, "pay", 1)
    (tmp_path / ISSUED).write_text("1 owner\n")
    (shared := tmp_path / "shared").mkdir()
    (tmp_path / REVOKED).symlink_to((tmp_path / REVOKED).rename(shared / REVOKED))
    (shared / f"{REVOKED}.part").mkdir()  # this stops root, too
    with pytest.raises(ConfigError, match=f"it is a link, and the new list is written in {shared};"):
        revoke(signing_authority(tmp_path, 0), tmp_path, "owner", datetime.now(UTC))


def test_a_pipe_is_not_replaced(tmp_path, capsys):
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(SystemExit):
        write(pipe, ["new"])
    assert pipe.is_fifo()
    assert "expected a regular file" in capsys.readouterr().err


def test_only_its_owner_can_read_a_new_file(tmp_path, request):
    request.addfinalizer(partial(os.umask, os.umask(0o027)))
    write(tmp_path / "copy", [])
    write_atomically(tmp_path / "secret", [], "secret", Path.read_text, 0o600)
    assert [(tmp_path / it).stat().st_mode & 0o777 for it in ("copy", "secret")] == [0o600, 0o600]
