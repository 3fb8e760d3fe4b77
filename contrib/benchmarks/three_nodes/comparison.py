"""The options, the turns and the table that all comparisons share."""

import argparse
import statistics
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any

from published.recording import record

from three_nodes.load import WARM_UP_S
from three_nodes.trio import Servers, Unavailable

ENGINES = ("quorum", "raft")
"""The default engine is the first."""

SECURITY = {"tls": "mutual TLS", "plain": "plain TCP"}

type Row = Callable[[Any], Awaitable[Mapping[str, float]]]
"""Measures one make once, and returns its figures by name. A make that cannot do the work has none."""


def parser_of(text: str | None, rows: Sequence[str], seconds: float) -> argparse.ArgumentParser:
    """A parser with the rows, if there are any, and the length and number of runs."""
    parser = argparse.ArgumentParser(description=text, formatter_class=argparse.RawDescriptionHelpFormatter)
    if rows:
        parser.add_argument("rows", nargs="*", choices=[*rows, []], metavar="ROW", help=", ".join(rows))
    parser.add_argument("--seconds", type=float, default=seconds, help="the length of a run (default: %(default)s)")
    parser.add_argument("--runs", type=int, default=3, help="runs of each row (default: %(default)s)")
    parser.add_argument("--security", nargs="+", choices=SECURITY, default=list(SECURITY), help="(default: both)")
    return parser


def add_engines(parser: argparse.ArgumentParser, in_flight: Sequence[int]) -> None:
    """Add the options of work that needs consensus."""
    parser.add_argument("--engines", nargs="+", default=ENGINES, metavar="ENGINE", help="(default: %(default)s)")
    parser.add_argument(
        "--in-flight", nargs="+", type=int, default=in_flight, metavar="N", help="(default: %(default)s)"
    )


def print_heading(title: str, options: argparse.Namespace) -> None:
    """Print what follows, and the length of a run."""
    runs = f"medians of {options.runs} runs of {options.seconds:g} s, each after {WARM_UP_S:g} s of warm-up"
    print(f"\n{title}: {runs}", flush=True)


async def started(stack: AsyncExitStack, makes: Iterable[Servers]) -> list[Any]:
    """Start the makes that are installed, until `stack` closes."""
    running = []
    for make in makes:
        try:
            running.append(await stack.enter_async_context(make))
        except Unavailable as reason:
            print(f"without {make.name}: {reason}", flush=True)
    return running


class Table:
    """The figures of all runs."""

    def __init__(self) -> None:
        self._found: dict[str, dict[str, list[float]]] = {}  # figure -> make -> one value a run
        self._peers: set[str] = set()

    def add(self, figure: str, make: str, value: float, *, is_peer: bool) -> None:
        """Record one run."""
        record(figure, make, value)
        self._found.setdefault(figure, {}).setdefault(make, []).append(value)
        if is_peer:
            self._peers.add(make)

    def medians(self, figure: str) -> dict[str, float]:
        """The median of a figure for each make."""
        return {make: statistics.median(values) for make, values in self._found.get(figure, {}).items()}

    async def measure(self, makes: Sequence[Servers], rows: Mapping[str, Row], runs: int) -> None:
        """Measure each row with the makes in turn. A run that fails is reported, and has no figures."""
        for _ in range(runs):
            for name, row in rows.items():
                for make in makes:
                    try:
                        figures = await row(make)
                    except Exception as error:
                        print(f"FAILED {name}, {make.name}: {error!r:.300}", flush=True)
                        continue
                    for figure, value in figures.items():
                        self.add(f"{name}: {figure}", make.name, value, is_peer=make.is_peer)

    def print(self) -> None:
        """Print each median with the range of its runs, and mpreg's ratio to each peer."""
        width = max(map(len, self._found), default=0)
        for figure, found in self._found.items():
            medians = self.medians(figure)
            peers = {make: median for make, median in medians.items() if make in self._peers}
            for line, (make, values) in enumerate(found.items()):
                spread = f"({_shown(min(values))} to {_shown(max(values))})" if len(values) > 1 else ""
                others = () if make in peers else [it for it in peers.items() if it[1]]
                ratios = "".join(f"  {medians[make] / median:.2f}x {peer}" for peer, median in others)
                cells = f"{'' if line else figure:<{width}}  {make:<22}{_shown(medians[make]):>9} {spread:<20}{ratios}"
                print(cells.rstrip(), flush=True)


async def compare(title: str, makes: Iterable[Servers], rows: Mapping[str, Row], options: argparse.Namespace) -> None:
    """Start all makes, measure the rows, and print the table. One make works while the others are idle."""
    print_heading(title, options)
    table = Table()
    async with AsyncExitStack() as stack:
        await table.measure(await started(stack, makes), rows, options.runs)
        table.print()


def _shown(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"
