"""`mpreg` with standard streams that are closed, or that cannot be written."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import os, subprocess, sys
from mpreg_cli.program import main
def app():
    {}
    sys.exit()
main.app = app
main.run()
"""


def run(statement, redirection="", flags=(), **streams):
    """Run the entry point with a command that is one statement."""
    words = [
        "sh",
        "-c",
        f'exec "$@" {redirection}',
        "sh",
        sys.executable,
        "-E",
        *flags,
        "-c",
        PROGRAM.format(statement),
    ]
    return subprocess.run(words, stderr=subprocess.PIPE, text=True, timeout=50, check=False, **streams)


@pytest.mark.parametrize("redirection", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_streams_become_the_null_device_also_for_children(redirection):
    uses = "[it.isatty() for it in (sys.stdin, sys.stdout, sys.stderr)]; print(1); assert os.dup(0) > 2"
    ended = run(f"{uses}; subprocess.run('true 3<&0 4>&1 5>&2', shell=True, check=True)", redirection)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_a_closed_input_is_not_an_empty_one():
    assert "Bad file descriptor" in run("sys.stdin.read()", "<&-").stderr


@pytest.mark.parametrize("stream", ["None", "type('Tee', (), {'write': len, 'flush': int})()"])
def test_a_plugin_may_replace_the_output(stream):
    ended = run(f"sys.stdout = {stream}; sys.exit(3)")
    assert (ended.returncode, ended.stderr) == (3, "")


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="it needs /dev/full")
@pytest.mark.parametrize(
    ("statement", "flags"), [("print(1)", ()), ("print(1)", ("-u",)), ("sys.stdout.buffer.write(bytes(10**6))", ())]
)
def test_output_that_cannot_be_written_is_one_line(statement, flags):
    ended = run(statement, ">/dev/full", flags)
    assert (ended.returncode, ended.stderr.count("\n")) == (1, 1), ended.stderr
    assert ended.stderr.startswith("mpreg: cannot write to standard output: no space left on device; ")


def test_a_reader_that_has_gone_ends_the_command_quietly():
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        ended = run("print(1)", stdout=pipe)
    assert (ended.returncode, ended.stderr) == (1, "")


def test_the_error_of_another_file_is_not_blamed_on_the_output():
    assert run("raise OSError(28, 'elsewhere')").stderr.endswith("elsewhere\n")
