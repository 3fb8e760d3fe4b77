"""Runs each command of mpreg in a process of its own, forked from one that has imported the command line.

The imports are most of what a short command costs. Run as a program, this module is the process that forks.
"""

import gc
import json
import os
import signal
import subprocess
import sys
from importlib import import_module
from tempfile import TemporaryFile

import killed
from releases import HEAD

from mpreg_cli.__main__ import main
from mpreg_cli.program.plugin_commands import plugin_commands

TIMEOUT_S = 300
IMPORTED_LATE = ("httpcore2", "httpx2", "pydantic.main", "truststore", "mpreg_cli.common.credentials")


class ForkedCommands:
    def __init__(self):
        env, pipes = {"PYTHONPATH": os.path.dirname(__file__)}, dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        self._parent = HEAD.start(HEAD.python, __file__, env=env, start_new_session=True, **pipes)

    def run(self, words, folder, env, killed_at=0):
        """Run a command to its end, or to a step as `killed.py` counts them."""
        print(json.dumps([words, str(folder), env, killed_at]), file=self._parent.stdin, flush=True)
        return subprocess.CompletedProcess(words, *json.loads(self._parent.stdout.readline()))

    def close(self):
        """Also end a command that still runs."""
        with self._parent:
            os.killpg(self._parent.pid, signal.SIGKILL)


def serve():
    """Return in each child, with the step at which it is to die."""
    for command in plugin_commands().values():
        command.load()
    for name in IMPORTED_LATE:
        import_module(name)
    gc.freeze()  # else each child goes through all objects at its end
    for line in sys.stdin:
        words, folder, env, killed_at = json.loads(line)
        with TemporaryFile() as output, TemporaryFile() as errors, open(os.devnull) as nothing:
            if not (child := os.fork()):
                for number, file in enumerate((nothing, output, errors)):
                    os.dup2(file.fileno(), number)
                os.chdir(folder)
                os.environ.clear()
                os.environ.update(env)
                sys.argv = [str(HEAD.mpreg), *words]
                signal.alarm(TIMEOUT_S)
                return killed_at
            code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
            for file in (output, errors):
                file.seek(0)
            print(json.dumps([code, output.read().decode(), errors.read().decode()]), flush=True)
    sys.exit()


if __name__ == "__main__":
    killed.run(step, sys.argv[1:]) if (step := serve()) else main()
