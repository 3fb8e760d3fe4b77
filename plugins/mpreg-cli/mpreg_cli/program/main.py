"""The entry point of the command line, with the built-in commands. Plugins add the others."""

import gc
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mpreg_cli.program.groups import Group
from mpreg_cli.program.lazy_command import LazyCommand
from mpreg_cli.program.streams import standard_streams
from mpreg_core import CommandSpec

if TYPE_CHECKING:
    from typer._click import Context, HelpFormatter

GARBAGE_MIN = 10_000
"""After so many new objects, Python looks for garbage. By default it is 700: each command would start 5 % later, and a
busy node would spend 5 % of its time on this."""

RUN = "Run"

COMMANDS = (
    CommandSpec("run", "Run a node until SIGTERM or SIGINT.", "mpreg_cli.run.run:command", RUN),
    CommandSpec("validate", "Check configuration files.", "mpreg_cli.run.validate:command", RUN),
    CommandSpec("plugins", "Show plugins; check or create your own.", "mpreg_cli.run.plugins:app", RUN),
)


class MainGroup(Group):
    """The commands directly below `mpreg`, by section."""

    def __init__(self, **attrs: Any) -> None:
        super().__init__(**attrs)
        self.commands = {spec.name: LazyCommand.of(spec) for spec in COMMANDS}

    def format_commands(self, ctx: Context, formatter: HelpFormatter) -> None:
        """The commands by section."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for name in self.list_commands(ctx):
            pending = self.get_command(ctx, name)
            assert isinstance(pending, LazyCommand)
            sections.setdefault(pending.section, []).append((name, pending.help or ""))
        for section, rows in sections.items():
            with formatter.section(section):
                formatter.write_dl(rows)


app = typer.Typer(
    name="mpreg",
    cls=MainGroup,
    help="Run, inspect and operate a federation of mpreg nodes.\n\nExample: mpreg doctor --api http://127.0.0.1:8080",
    epilog="Exit codes: 0 success; 1 negative result; 2 usage error; 3 node unreachable; 78 `run` refuses the "
    "configuration, a plugin or the data directory.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,  # plain help: rich would cost 0.3 s
)


def _version(asked: bool) -> None:
    if asked:
        from mpreg_core import __version__

        print(f"mpreg {__version__}")
        raise typer.Exit


@app.callback()
def main(
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    """Here for `--version`; the commands are in `COMMANDS`, and in plugins."""


def run() -> None:
    """The entry point `mpreg`."""
    gc.set_threshold(GARBAGE_MIN)
    with standard_streams():
        app()
