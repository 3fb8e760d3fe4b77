"""How a backup or a recording replaces its predecessor."""

import os
from pathlib import Path

import pytest

from mpreg_cli.program.files import write_atomically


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


def test_a_new_backup_is_private_and_a_later_one_keeps_the_mode_that_it_was_given(tmp_path):
    write(file := tmp_path / "copy", ["old"])
    assert file.stat().st_mode & 0o777 == 0o600
    file.chmod(0o640)
    write(file, ["new"])
    assert file.stat().st_mode & 0o777 == 0o640


def test_a_pipe_is_not_replaced(tmp_path, capsys):
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(SystemExit):
        write(pipe, ["new"])
    assert pipe.is_fifo()
    assert "expected a regular file" in capsys.readouterr().err
