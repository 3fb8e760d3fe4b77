"""A supervised child process, which gets only the signals that its parent passes on, and does not outlive it."""

import os
import signal
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL

import anyio
from anyio.abc import Process

from mpreg_core import InvalidInputError

WATCHDOG = 'trap "" HUP INT QUIT TERM USR1 USR2; read -r _; kill -s TERM -- "-$0"'
"""Terminates a process group when its input closes. The kernel closes that pipe even if the parent gets SIGKILL."""

POLL_S = 0.1

REPEAT_S = 0.4
"""Stop signals within this time count as one. `uv run` forwards a signal that its group got too, SIGINT after 0.2 s."""

FIRST_SOCKET = 3
AS_LISTENER = "/bin/sh", "-c", 'export LISTEN_PID=$$; unset LISTEN_PIDFDID; exec "$@"', "sh"


def activated_sockets() -> range:
    """Return the descriptors of the sockets that a supervisor has opened for the server: sd_listen_fds(3)."""
    count = os.environ.get("LISTEN_FDS", "")
    is_ours = count.isdecimal() and os.environ.get("LISTEN_PID") == str(os.getpid())
    return range(FIRST_SOCKET, FIRST_SOCKET + (int(count) if is_ours else 0))


@asynccontextmanager
async def supervised(
    program: Sequence[str], env: Mapping[str, str], ignored: Sequence[signal.Signals] = ()
) -> AsyncIterator[Process]:
    """Run a program in its own session, out of the reach of Ctrl-C. At the end, terminate what is left of its group.

    It starts with these signals `ignored`, as it would under `nohup`, although this process has handlers for them.
    """
    sockets = activated_sockets()
    command = (*AS_LISTENER, *program) if sockets else program
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in ignored}
    try:
        child = await anyio.open_process(
            command, pass_fds=sockets, stdin=None, stdout=None, stderr=None, env=env, start_new_session=True
        )
    except OSError as error:
        raise InvalidInputError(f"{program[0]} cannot be run: {error.strerror}") from None
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    watchdog = "/bin/sh", "-c", WATCHDOG, str(child.pid)
    async with child, await anyio.open_process(watchdog, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True):
        yield child


def send(child: Process, number: signal.Signals) -> None:
    """Signal a child that still runs. SIGKILL goes to its whole group, because it cannot pass that on."""
    if child.returncode is None or number == signal.SIGKILL:
        with suppress(ProcessLookupError):
            (os.killpg if number == signal.SIGKILL else os.kill)(child.pid, number)


async def end_group(child: Process) -> None:
    """Terminate what an ended child has left in its group, and wait for it. Without `/proc`, do nothing.

    A shell dies at SIGTERM before its command does. If this process then ended, so would its container.
    """
    if _has_members(child.pid):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(child.pid, signal.SIGTERM)
            while _has_members(child.pid):
                await anyio.sleep(POLL_S)


def _has_members(group: int) -> bool:
    """Signal 0 would count zombies, which may stay for ever in a container."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):  # it has just ended
            state, _parent, its_group, *_ = (process / "stat").read_bytes().rpartition(b")")[2].split()
            if int(its_group) == group and state != b"Z":
                return True
    return False
