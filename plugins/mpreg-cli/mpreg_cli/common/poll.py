"""Reads from a node and prints: once, at an interval, or each event of a stream. A watch survives a restart of its
node.
"""

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from math import inf
from typing import TYPE_CHECKING

from mpreg_cli.common import interruptible
from mpreg_cli.common.http import Answer, NodeHttp, Renewed, Unreachable, reaching
from mpreg_cli.common.output import Asked, Draw, console, drawn, print_drawn, write
from mpreg_cli.common.render import clock, stack
from mpreg_cli.program.exits import say
from mpreg_cli.program.progress_bar import waiting
from mpreg_cli.program.text import clean, to_json

if TYPE_CHECKING:
    from rich.console import RenderableType

STALE_S = 4.0
"""Time by which a poll may be overdue before a live screen treats its data as stale."""

LOST_S = 30.0
"""Time for which a watch retries without its node, which may be restarting."""

RETRY_S = 1.0


def show(read: Callable[[NodeHttp], Answer], draw: Draw, asked: Asked) -> Answer:
    """Print what `read` gets, over and over when it is to be watched; gives the answer."""
    with reaching(asked.api, asked.token) as node:
        if asked.watch is not None:
            _watch(lambda: read(node), draw, asked, asked.watch)
        with waiting(f"waiting for {node.url}"):
            answer = read(node)
        write(answer, draw, asked)
        return answer


def _watch(read: Callable[[], Answer], draw: Draw, asked: Asked, every_s: float) -> None:
    """Redraw on a terminal, print what changed elsewhere; until interrupted."""
    if asked.json or not sys.stdout.isatty():
        before: Answer = None
        for answer in _readings(read, every_s):
            if answer != before:
                if asked.json:
                    print(to_json(answer), flush=True)
                else:
                    print_drawn(drawn(draw, answer))
                    print(flush=True)
            before = answer
    from rich.live import Live

    frame = Frame(every_s)
    with Live(frame, console=console(), refresh_per_second=1) as live:  # its thread redraws while `read` hangs
        for answer in _readings(read, every_s, on_lost=frame.expire):
            frame.replace(drawn(draw, answer))
            live.refresh()


class Frame:
    """The screen of `--watch`: the latest result while it is fresh, and then a warning in its place."""

    def __init__(self, every_s: float) -> None:
        self._every_s = every_s
        self._latest: tuple[RenderableType, str] | None = None
        """The result, and the time of day at which it was read."""
        self._fresh_until = inf

    def replace(self, result: RenderableType) -> None:
        """Show a new result."""
        self._latest = result, clock(time.time())
        self._fresh_until = time.monotonic() + self._every_s + STALE_S

    def expire(self) -> None:
        """Stop showing the latest result: the node is unreachable."""
        self._fresh_until = -inf

    def __rich__(self) -> RenderableType:
        from rich.text import Text

        if self._latest is None:
            return Text()
        result, at = self._latest
        if time.monotonic() > self._fresh_until:
            return Text(f"No response from the node since {at}: its state is unknown.", style="bold red")
        return stack(result, Text(f"{at}, every {self._every_s:g} s until Ctrl-C", style="dim"))


def _readings(
    read: Callable[[], Answer], every_s: float, on_lost: Callable[[], None] = lambda: None
) -> Iterator[Answer]:
    patience = ReconnectPolicy()
    while True:
        try:
            answer = read()
        except Unreachable as error:
            on_lost()
            patience.lost(error)
            continue
        patience.heard()
        yield answer
        interruptible.sleep(every_s)


class ReconnectPolicy:
    """Retries for `LOST_S` while a watch's node is down, unless the node never responded."""

    def __init__(self, gap: str = "") -> None:
        self._gap = gap
        self._seen = False
        self._until: float | None = None

    def heard(self) -> None:
        """The node answered."""
        if self._until is not None:
            say("mpreg: the node is reachable again" + (f"; {self._gap}" if self._gap else ""))
        self._seen, self._until = True, None

    def lost(self, error: Unreachable) -> None:
        """The node did not respond: wait a moment, or raise the error."""
        now = time.monotonic()
        if not self._seen or (self._until is not None and now >= self._until):
            raise error
        if self._until is None:
            self._until = now + LOST_S
            say(f"mpreg: {clean(str(error))}; retrying for {LOST_S:.0f} s more")
        time.sleep(RETRY_S)


def follow(
    path: str, line: Callable[[Answer], str], asked: Asked, *, last_id: str = "", gap: str = "", **query: object
) -> None:
    """Print the events of a stream as they come, through a restart of the node; until interrupted.

    `gap` says what a reconnection loses.
    """
    with reaching(asked.api, asked.token) as node:
        patience = ReconnectPolicy(gap)
        while True:
            try:
                with closing(node.stream(path, query, on_open=patience.heard, last_id=last_id)) as frames:
                    for frame in frames:
                        last_id = frame.id or last_id
                        print_event(frame.event, frame.data, line, asked)
            except Renewed:
                continue
            except Unreachable as error:
                patience.lost(error)


def print_event(kind: str, data: str, line: Callable[[Answer], str], asked: Asked) -> None:
    """Print one event of a stream, or report a gap."""
    event = json.loads(data)
    if kind == "gap":
        say(f"mpreg: {event['lost']} events were lost: they arrived faster than they were read")
    elif kind == "compacted":
        say(f"mpreg: the changes up to revision {event['revision']} are compacted; the current state follows")
    else:
        print(to_json(event) if asked.json else line(event), flush=True)
