"""The output that all kinds of `mpreg simulate` share: progress, and the files of `--report`."""

import json
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from mpreg_cli.program.exits import USAGE, fail, say

LINE_EVERY_S = 5.0


@contextmanager
def progress(name: str, *, has_lines: bool = False) -> Iterator[Callable[[float], None]]:
    """Yield a function that takes the share done. A terminal gets a bar, and with `has_lines` a log gets lines."""
    if not sys.stderr.isatty():
        yield _lines(name) if has_lines else lambda share: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(name, total=1.0)
        yield lambda share: bar.update(task, completed=share)


def _lines(name: str) -> Callable[[float], None]:
    last_s = time.monotonic()

    def show(share: float) -> None:
        nonlocal last_s
        if time.monotonic() - last_s >= LINE_EVERY_S:
            last_s = time.monotonic()
            say(f"simulating {name}: {100 * share:.0f} %")

    return show


def write_report(directory: Path, page: str, again: str, figures: Mapping[str, object]) -> None:
    """Write `report.html` and `figures.json`. `again` is the command that gives them."""
    stamped = {"written": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), "again": again, **figures}
    try:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "report.html").write_text(page, encoding="utf-8")
        (directory / "figures.json").write_text(json.dumps(stamped, indent=2) + "\n")
    except OSError as error:
        fail(f"--report: expected a writable directory, got {directory} ({error.strerror}): name another", USAGE)
    say(f"mpreg: the report is in {directory / 'report.html'}")
