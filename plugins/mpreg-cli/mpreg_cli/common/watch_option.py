"""The option `--watch`, by which a command repeats. Its number may be left out."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.program.options import VerbCommand

if TYPE_CHECKING:
    from typer._click import Context

WATCH_S = 2.0

WatchOption = Annotated[
    float | None,
    typer.Option(
        "--watch", "-w", metavar="[SECONDS]", min=0.1, max=86_400, help=f"Repeat, every {WATCH_S:.0f} s by default."
    ),
]


class WatchCommand(VerbCommand):
    """A command with a `WatchOption`."""

    def parse_args(self, ctx: Context, args: list[str]) -> list[str]:
        """Put the default interval where none follows."""
        return super().parse_args(ctx, with_interval(args))


def watchable(command: Callable[..., None]) -> typer.Typer:
    """A function with a `WatchOption`, as the target of a `CommandSpec`."""
    made = typer.Typer(add_completion=False, rich_markup_mode=None)
    made.command(cls=WatchCommand)(command)
    return made


def with_interval(args: list[str]) -> list[str]:
    """The arguments with a number after each `--watch` or `-w`."""
    full: list[str] = []
    for at, arg in enumerate(args):
        if arg == "--":
            return full + args[at:]
        full.append(arg)
        if arg in ("--watch", "-w") and not _is_number("".join(args[at + 1 : at + 2])):
            full.append(str(WATCH_S))
    return full


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
