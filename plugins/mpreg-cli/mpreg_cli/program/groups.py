"""Groups of commands that are imported only when they are called: the built-in ones, and those of plugins."""

from typing import TYPE_CHECKING, Any

import typer
from typer.core import TyperGroup

from mpreg_cli.program.known import PLACES
from mpreg_cli.program.lazy_command import LazyCommand
from mpreg_cli.program.options import convert_little, write_example

if TYPE_CHECKING:
    from typer._click import Command, Context, HelpFormatter, Parameter


class Group(TyperGroup):
    """A group of commands. It asks plugins for more if its own are not enough: for help, and for an unknown name.

    Its help may end with `Example: ...`, like that of a command.
    """

    def __init__(self, *, help: str | None = None, **attrs: Any) -> None:
        text, _, self.example = (help or "").partition("\n\nExample: ")
        super().__init__(help=text, **attrs)
        self._is_complete = False

    def get_params(self, ctx: "Context") -> "list[Parameter]":
        """The parameters, that of `--help` included."""
        return convert_little(super().get_params(ctx))

    def format_epilog(self, ctx: "Context", formatter: "HelpFormatter") -> None:
        """The end of help."""
        super().format_epilog(ctx, formatter)
        write_example(self.example, formatter)

    def get_command(self, ctx: "Context", cmd_name: str) -> "Command | None":
        """A command, maybe a pending one."""
        if cmd_name not in self.commands:
            self._complete(ctx)
        return super().get_command(ctx, cmd_name)

    def list_commands(self, ctx: "Context") -> list[str]:
        """The names in the order of help."""
        self._complete(ctx)
        return list(self.commands)

    def _complete(self, ctx: "Context", *, imports_all: bool = False) -> None:
        """Add the plugins' commands, and create missing groups. A built-in command wins a name clash."""
        if self._is_complete and not imports_all:
            return
        from mpreg_cli.program.plugin_commands import plugin_commands

        self._is_complete = True
        above = path_of(ctx)
        start = f"{above} " if above else ""
        below = {
            path.removeprefix(start): pending
            for path, pending in plugin_commands(imports_all=imports_all).items()
            if path.startswith(start)
        }
        for name, pending in below.items():
            if " " not in name:
                self.commands.setdefault(name, pending)
        deeper = {name.partition(" ")[0]: pending.section for name, pending in below.items() if " " in name}
        for name, section in deeper.items():
            self.commands.setdefault(name, _made_group(name, section))
        names = sorted(self.commands, key=lambda name: PLACES.get(f"{above} {name}".strip(), len(PLACES)))
        self.commands = {name: self.commands[name] for name in names}

    def resolve_command(self, ctx: "Context", args: list[str]) -> "tuple[str | None, Command | None, list[str]]":
        """Import the command that is called."""
        if self.get_command(ctx, args[0]) is None and not ctx.resilient_parsing:
            from mpreg_cli.program.plugin_commands import explain_missing

            self._complete(ctx, imports_all=True)
            if args[0] not in self.commands:
                explain_missing(f"{path_of(ctx)} {args[0]}".strip())
        name, command, rest = super().resolve_command(ctx, args)
        return name, command.load() if isinstance(command, LazyCommand) else command, rest


def group(help: str, example: str = "") -> typer.Typer:
    """Several commands below one name. Plugins may add more."""
    help += f"\n\nExample: {example}" if example else ""
    made = typer.Typer(cls=Group, help=help, no_args_is_help=True, add_completion=False, rich_markup_mode=None)
    made.callback()(lambda: None)  # without a callback, typer makes a group of one command that command
    return made


def _made_group(name: str, section: str) -> LazyCommand:
    """The group of commands such as `near here`, if no distribution brings `near`."""
    summary = "Commands from plugins."
    return LazyCommand(name, summary, section, lambda: typer.main.get_command(group(summary)))


def path_of(ctx: "Context") -> str:
    """Return the words after `mpreg` that name a command or a group, such as `plugins check`."""
    names: list[str] = []
    while ctx.parent is not None:
        names.insert(0, ctx.info_name or "")
        ctx = ctx.parent
    return " ".join(names)
