"""`mpreg rolling-update`: nodes are updated one after the other, while the others carry on."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import Annotated, Literal, NoReturn

import typer
from msgspec import Meta, Struct

from mpreg_cli.common.http import NodeHttp, Refused, Unreachable
from mpreg_cli.common.options import TokenOption
from mpreg_cli.common.render import age, duration
from mpreg_cli.operate.drain_wait import empty, in_words
from mpreg_cli.operate.progress import Progress
from mpreg_cli.operate.quorum_check import NodeHealth, Pool, look, weak
from mpreg_cli.program.exits import NO, UNREACHABLE, fail, say
from mpreg_cli.program.files import read_record
from mpreg_cli.program.text import clean

CATCHING_UP = "it is still catching up"
LOOK_S = 0.5
JITTER_S = 1.0
"""Allowance for the rounding of a node's uptime, and for drift between its clock and this machine's."""


class Update(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The plan file of `mpreg rolling-update`.

    - `nodes`: the id and the API of each node, in the order in which they are updated.
    - `command`: updates and restarts one node. A shell runs it. `NODE` is the id of the node, and `MPREG_API` its API.
    - `timeout`: how long to wait until a node is empty, and until it is healthy again.
    - `waits_for_catch_up`: the update always waits until a node has fetched all keys of its pools.
    """

    nodes: dict[str, str]
    command: str
    timeout: Annotated[float, Meta(gt=0, le=86_400)] = 300.0
    waits_for_catch_up: Literal[True] = True


class ProblemError(Exception):
    """The update cannot go on."""


class DownError(ProblemError):
    """A node does not answer."""


def command(
    file: Annotated[
        str, typer.Argument(metavar="FILE", help="A file with the nodes, and the command that updates one.")
    ],
    token: TokenOption = "",
) -> None:
    """Update nodes one at a time: drain one, run the command of FILE, wait until the node has caught up.

    It continues only if the node's pools would survive the loss of one more node. It stops at the first problem. Run
    the same command again to resume. If a drain times out, the update goes on, and ends with exit code 1.

    Example: mpreg rolling-update update.yaml
    """
    update = read_record(file, Update)
    if not update.nodes or not update.command.strip():
        fail(f"{file}: expected the nodes, as ID: URL, and the command that updates one")
    if "\u00a0" in update.command.lstrip().partition(" ")[0]:
        fail(f"{file}: command: expected spaces between its words, got a no-break space (U+00A0); type it again")
    with Progress(file, update.command) as progress:
        _report_resumption(update, progress)
        left = [name for name in update.nodes if not progress.is_done(name)]
        node, timed_out = "", []
        try:
            for node in left:
                if node not in progress.steps:
                    _check(node, NodeHttp(update.nodes[node], token))
            for node in left:
                step = NodeUpdate(update, node, NodeHttp(update.nodes[node], token), progress)
                step.run()
                if step.has_timed_out:
                    timed_out.append(node)
        except (ProblemError, Refused, Unreachable) as error:
            _give_up(file, update, progress, node, error)
        except KeyboardInterrupt:
            _give_up(file, update, progress, node, ProblemError("interrupted"))
        progress.end()
    if others := ", ".join(filter(progress.had_another_command, update.nodes)):
        say(f"mpreg: an earlier `command` has updated {others}; if they need today's, run the update again")
    if timed_out:
        fail(
            f"all {len(update.nodes)} nodes are updated, but the drain of {', '.join(timed_out)} did not end within "
            f"{update.timeout:g} s, so requests may have failed; raise `timeout` in {file} before the next update"
        )
    say(f"mpreg: all {len(update.nodes)} nodes are updated")


def _check(name: str, node: NodeHttp) -> None:
    found = look(node).id
    if found != name:
        raise ProblemError(f"expected this node at {node.url}, got {found}")


def _report_resumption(update: Update, progress: Progress) -> None:
    done = [name for name in update.nodes if progress.is_done(name)]
    if done:
        ago = age(max(progress.steps[name][1] for name in done))
        say(f"mpreg: resuming after {', '.join(done)}, updated {ago} ago; to start over, delete {progress.path}")


def _give_up(file: str, update: Update, progress: Progress, node: str, error: Exception) -> NoReturn:
    lines = [
        f"{node}: {clean(str(error))}",
        f"The update has stopped. After you fix the cause, `mpreg rolling-update {file}` resumes with {node}.",
    ]
    if node in progress.steps:
        lines.append(f"{node} may take no requests until then: `mpreg resume --api {update.nodes[node]}` undoes that.")
    fail("\n".join(lines), UNREACHABLE if isinstance(error, Unreachable) else NO)


@contextmanager
def _last_words(text: str) -> Iterator[None]:
    """Say something before SIGTERM or SIGHUP ends the process."""

    def end(number: int, frame: object) -> None:
        say(f"mpreg: {text}")
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    with ExitStack() as handlers:
        with suppress(ValueError):  # this is not the main thread
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) is signal.SIG_DFL and os.getpid() != 1:  # no signal ends process 1
                    handlers.callback(signal.signal, number, signal.signal(number, end))
        yield


class NodeUpdate:
    """The update of one node."""

    def __init__(self, update: Update, name: str, node: NodeHttp, progress: Progress) -> None:
        self._update, self._name, self._node, self._progress = update, name, node, progress
        self.has_timed_out = False

    def run(self) -> None:
        """All steps. Raises `ProblemError`, `Refused` or `Unreachable`."""
        began = time.monotonic()
        is_resumed = self._name in self._progress.steps
        before: NodeHealth | None = None
        try:
            before = self._wait_healthy({}, None, must_be_well=False)
        except DownError:
            if not is_resumed:  # else the command may have stopped it, and will start it
                raise
        self._progress.note(self._name, "begun")
        if before is not None:
            self._drain()
        self._tell(self._update.command.strip())
        env = {**os.environ, "NODE": self._name, "MPREG_API": self._node.url}
        with _last_words(f"{self._name}: the update has stopped, but its command may go on; resume after it has ended"):
            code = subprocess.run(
                self._update.command, shell=True, env=env, check=False, stdin=subprocess.DEVNULL
            ).returncode
        if code:
            raise ProblemError(f"the command exited with {code}")
        after = self._wait_healthy(before.pools if before else {}, before, must_be_well=True)
        if after.failing:
            self._tell(f"the update goes on, although {after.illness(None)}")
        self._progress.note(self._name, "done")
        versions = after.version if before is None else f"{before.version} -> {after.version}"
        print(f"{self._name}  updated in {duration(time.monotonic() - began)}  {versions}", flush=True)

    def _drain(self) -> None:
        self._node.call("POST", "/admin/drain")
        ends = time.monotonic() + self._update.timeout
        if left := empty(self._node, self._update.timeout, self._tell)["left"]:
            self.has_timed_out = time.monotonic() >= ends
            why = "it timed out with" if self.has_timed_out else "nothing took over"
            self._tell(f"drain incomplete: {why} {in_words(left)}")

    def _wait_healthy(self, usual: Mapping[str, Pool], old: NodeHealth | None, *, must_be_well: bool) -> NodeHealth:
        """Wait until the node has restarted, is healthy, and its pools could lose one more node. `old` is its earlier
        run.
        """
        ends, told = time.monotonic() + self._update.timeout, ""
        while True:
            waits, problem = "waiting until it responds", ProblemError
            try:
                now = look(self._node)
                is_old = old is not None and now.started_min < old.started_max + JITTER_S
                ill = now.illness(old) if must_be_well else ""
                if now.is_catching_up:
                    ill = ill or CATCHING_UP
                why = "the command has not restarted it" if is_old else ill or weak(now.pools, usual)
                if not why:
                    return now
                waits = f"waits: {why}"
            except Refused as error:
                why = str(error)
            except Unreachable as error:
                why, problem = str(error), DownError
            if time.monotonic() >= ends:
                raise problem(f"after {self._update.timeout:g} s, {why}")
            if waits != told:
                told = waits
                self._tell(waits)
            time.sleep(LOOK_S)

    def _tell(self, text: str) -> None:
        say(f"{self._name}  {clean(text)}")
