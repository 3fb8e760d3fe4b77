"""Renders responses for people: tables, units, and colours for statuses."""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from mpreg_cli.program.text import clean, shown

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
    from rich.table import Table
    from rich.text import Text

_GOOD, _FAIR, _BAD, _OLD = "green", "yellow", "bold red", "dim"
_STYLES = {
    **dict.fromkeys(("alive", "healthy", "ready", "committed", "yes"), _GOOD),
    **dict.fromkeys(("suspect", "degraded", "draining", "unknown", "pending", "joining", "starting", "warning"), _FAIR),
    **dict.fromkeys(("failed", "unhealthy", "rejected", "timeout", "critical", "ejected"), _BAD),
    **dict.fromkeys(("left", "stopped"), _OLD),
}


def cell(value: object) -> Text:
    """A value in a table, coloured if it is a word of state; `-` for nothing."""
    from rich.text import Text

    text = clean(shown(value))
    return Text(text, style=_STYLES.get(text, ""))


def standing(member: Mapping[str, Any]) -> str:
    """A member's status, or `draining` if it lives and takes no new requests."""
    return "draining" if member.get("draining") and member["status"] == "alive" else str(member["status"])


FOLDED_LEAST = 16
"""Characters a line that a column of long texts keeps."""


class Rows:
    """A table without lines, for any width: ids and addresses stay whole, so that they can be copied.

    `fold` columns hold long texts, which fold. If the terminal is too narrow, the columns of `drop` are left out, the
    first one first, and a last line names them. If that is not enough, lines are longer than the terminal is wide.
    """

    def __init__(
        self,
        columns: Sequence[str],
        rows: Iterable[Sequence[object]],
        *,
        right: Collection[str] = (),
        fold: Collection[str] = (),
        drop: Sequence[str] = (),
    ) -> None:
        cells = [[cell(value) for value in row] for row in rows]
        self._columns = {name: [row[place] for row in cells] for place, name in enumerate(columns)}
        self._right, self._fold, self._drop = right, fold, drop

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        from rich.table import Table
        from rich.text import Text

        columns, dropped = dict(self._columns), []
        for name in self._drop:
            if self._width(columns) > options.max_width:
                del columns[name]
                dropped.append(name)
        made = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
        for name in columns:
            folds = name in self._fold
            made.add_column(
                name, justify="right" if name in self._right else "left", no_wrap=not folds, overflow="fold"
            )
        for row in zip(*columns.values(), strict=True):
            made.add_row(*row)
        yield from console.render(made, options.update(width=max(options.max_width, self._width(columns))))
        if dropped:
            yield Text(f"(too narrow for {', '.join(dropped)})", style="dim")

    def _width(self, columns: Mapping[str, Sequence[Text]]) -> int:
        """The least width in which no id breaks."""
        total = 2 * (len(columns) - 1)
        for name, cells in columns.items():
            widest = max((cell.cell_len for cell in cells), default=0)
            total += max(len(name), min(widest, FOLDED_LEAST) if name in self._fold else widest)
        return total


def facts(pairs: Mapping[str, object]) -> Table:
    """One thing's properties, a line each."""
    from rich.table import Table
    from rich.text import Text

    made = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), show_header=False)
    made.add_column(no_wrap=True)
    made.add_column(overflow="fold")
    for name, value in pairs.items():
        made.add_row(Text(name, style="bold"), cell(value))
    return made


def stack(*parts: RenderableType) -> RenderableType:
    """Parts below each other, an empty line between."""
    from rich.console import Group

    spaced: list[RenderableType] = []
    for part in parts:
        spaced += ["", part] if spaced else [part]
    return Group(*spaced)


def duration(seconds: float) -> str:
    """A time in its two largest units: `12s`, `3m 5s`, `5h 30m`, `2d 4h`."""
    whole = max(int(seconds), 0)
    for size, unit, smaller, small in ((86_400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if whole >= size:
            return f"{whole // size}{unit} {whole % size // smaller}{small}"
    return f"{whole}s"


def age(since: float) -> str:
    """Format the time since a wall-clock time, by the clock of this machine."""
    return duration(time.time() - since)


def millis(value: float | None) -> str:
    """Milliseconds with their unit; `-` for None."""
    if value is None:
        return "-"
    return f"{value:.2f} ms" if value < 10 else f"{value:.0f} ms"


def clock(at: float) -> str:
    """A wall-clock time of day, local."""
    return time.strftime("%H:%M:%S", time.localtime(at))
