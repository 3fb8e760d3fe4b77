"""Sandbox of a replay: a child process that can only compute, read files and return its result.

`allowlist.py` keeps out code that does I/O. But a hostile recording may combine the parts of a node so that it runs
arbitrary code. So on Linux, seccomp refuses all other system calls of that process. Elsewhere only an audit hook
refuses them (PEP 578), which a skilled attacker can bypass. Only plain data comes back from the process.
"""

import io
import os
import signal
import sys
import traceback
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from msgspec import msgpack

from mpreg_recorder.descriptors import close_all_but
from mpreg_recorder.seccomp import WRITES, refuse_all_but_reading

READS = frozenset(("os.listdir", "os.scandir", "os.walk", "os.fwalk", "os.getxattr", "os.listxattr"))
"""Audit events of `os` that change nothing."""

REFUSED = frozenset(
    (
        "_winapi", "ctypes", "fcntl", "ftplib", "http", "imaplib", "mmap", "nntplib", "os", "poplib", "pty", "shutil",
        "signal", "smtplib", "socket", "sqlite3", "subprocess", "syslog", "telnetlib", "urllib", "webbrowser", "winreg",
    )
)  # fmt: skip
"""Audit events with these prefixes are refused."""

FRAMES = frozenset(("gi_frame", "cr_frame", "ag_frame"))
"""Attributes that expose a frame, and with it every object of the interpreter."""

WEAK = "mpreg: this system cannot sandbox the replay: replay only recordings of people whom you trust\n"


def run_sandboxed(work: Callable[[], Any]) -> Any:
    """Run `work` in the sandbox, and return its result as plain data.

    Its standard error is printed here. If it raises `SystemExit`, so does this function.
    """
    receiving, sending = os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # the child needs no lock of another thread
        child = os.fork()
    if not child:
        _run_child(work, sending)
    os.close(sending)
    try:
        with os.fdopen(receiving, "rb") as pipe:
            answer = pipe.read()
    except BaseException:
        os.kill(child, signal.SIGKILL)
        raise
    finally:
        _, status = os.waitpid(child, 0)
    if not answer:
        raise RuntimeError(f"the replay process exited with {os.waitstatus_to_exitcode(status)}")
    result, errors, code = msgpack.decode(answer)
    sys.stderr.write("".join(each if each == "\n" or each.isprintable() else "?" for each in errors))
    if code is not None:
        raise SystemExit(code)
    return result


def _run_child(work: Callable[[], Any], sending: int) -> NoReturn:
    """In the child: do the work, send the outcome, and exit."""
    result, code, sys.stderr = None, None, io.StringIO()
    try:
        _confine(sending)
        result = work()
    except SystemExit as end:
        code = end.code
    except BaseException:
        traceback.print_exc()
        code = 1
    with suppress(BaseException):
        data = memoryview(msgpack.encode((result, sys.stderr.getvalue(), code)))
        while data:
            data = data[os.write(sending, data) :]
    os._exit(0)


def _confine(sending: int) -> None:
    """Confine this process for good: it can write to nothing but the pipe."""
    sys.dont_write_bytecode = True
    nothing = os.open(os.devnull, os.O_RDWR)
    for standard in range(3):
        os.dup2(nothing, standard)
    close_all_but(sending)
    if not refuse_all_but_reading():
        sys.stderr.write(WEAK)
    sys.addaudithook(_hook)


def _hook(event: str, given: tuple[Any, ...]) -> None:
    if event == "open":
        is_refused = bool(given[2] & WRITES)
    elif event == "object.__getattr__":
        is_refused = given[1] in FRAMES
    else:
        is_refused = event.partition(".")[0] in REFUSED and event not in READS
    if is_refused:
        raise PermissionError(f"a replay may not do this: {event} {given!r:.200}")
