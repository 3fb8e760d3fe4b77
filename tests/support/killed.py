"""Runs a command of mpreg, and kills it at one of its changes of the file system.

`python killed.py STEP WORDS...` dies at that step. `python killed.py FOLDER WORDS...` dies at each step in turn, in a
copy `FOLDER-STEP` of its working directory.
"""

import os
import shutil
import sys
from itertools import count

from mpreg_cli.program.main import app
from mpreg_core import durable_files

KILLED = 137


def run(step, words):
    steps, flush = count(1), durable_files._flush

    def on_step():
        if next(steps) == step:
            os._exit(KILLED)

    def audit(event, arguments):
        is_write = event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR) and "__pycache__" not in str(arguments)
        if is_write or event in ("os.mkdir", "os.remove", "os.rename"):
            on_step()

    durable_files._flush = lambda file: (on_step(), flush(file))
    sys.addaudithook(audit)
    app(words, prog_name="mpreg")


def run_each(folder, words):
    import mpreg_cli.operate.init.output  # noqa: F401  # once for all steps

    for step in count(1):
        shutil.copytree(folder, copy := f"{folder}-{step}")
        if not (child := os.fork()):
            os.chdir(copy)
            run(step, words)
        if code := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
            assert code == KILLED
        else:
            shutil.rmtree(copy)
            return


if __name__ == "__main__":
    first, *rest = sys.argv[1:]
    run(int(first), rest) if first.isdecimal() else run_each(first, rest)
