"""Commands that are imported only when they are called."""

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import typer
from typer.core import TyperCommand

from mpreg_cli.program.options import VerbCommand
from mpreg_core import CommandSpec

if TYPE_CHECKING:
    from typer._click import Command


class LazyCommand(TyperCommand):
    """A command that is not imported yet: enough of one for help and completion. `load` imports it."""

    def __init__(self, name: str, summary: str, section: str, load: Callable[[], Command]) -> None:
        super().__init__(name, help=summary, add_help_option=False)
        self.section, self.load = section, load

    @classmethod
    def of(cls, spec: CommandSpec, load: Callable[[], Command] | None = None) -> LazyCommand:
        """The command that a spec describes."""
        return cls(spec.name.rpartition(" ")[2], spec.summary, spec.section, load or partial(load_command, spec))


def load_command(spec: CommandSpec) -> Command:
    """Import a command."""
    module, _, name = spec.target.partition(":")
    found = getattr(import_module(module), name)
    if isinstance(found, typer.Typer):
        return typer.main.get_command(found)
    return single(found, spec.name.rpartition(" ")[2])


def single(function: Callable[..., None], name: str | None = None) -> Command:
    """The command that a function is. Without a name, it is a program of its own."""
    made = typer.Typer(add_completion=False, rich_markup_mode=None)
    made.command(name, cls=VerbCommand)(function)
    return typer.main.get_command(made)
