"""Writes the reference page of the command line from the commands themselves.

`python contrib/tools/cli_reference.py > docs/reference/cli.md`; a test fails when the page is not what this prints.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import typer

from mpreg_cli.program.groups import Group
from mpreg_cli.program.known import KNOWN
from mpreg_cli.program.lazy_command import LazyCommand
from mpreg_cli.program.main import app

if TYPE_CHECKING:
    from typer._click import Context

INTRO = """\
# Command line

<!-- Written by `python contrib/tools/cli_reference.py`; do not edit. -->

Answers go to stdout, and messages to stderr. In a terminal, an answer is a table. In a pipe, it is JSON: one document
for an answer, and one line for each event of a stream. `--output table` and `--output json` choose.

Commands that ask a node go to `http://127.0.0.1:8080`, or to the address in `--api` or `MPREG_API`. They send the
token in `--token`, or use [the same variables as a client](environment.md).
`--watch` repeats a command that reads, every 2 s or as often as you say, until
Ctrl-C. `mpreg --install-completion` sets up completion for your shell, also of the names that the node knows.
Nodes of other pools are completed if their hubs answer at once. Each `--help` has an example.

Values on the command line are JSON if they can be read as JSON, else texts: `5` is a number, `"5"` and `five` are
texts. Write `--` before a value that begins with `-`.

| exit code | means |
|---|---|
| 0 | done |
| 1 | the answer is no: invalid configuration, unhealthy, refused, not found |
| 2 | wrong usage |
| 3 | the node could not be reached, or what answered is no mpreg node |
| 78 | `mpreg run` refuses the configuration, a plugin or the data directory; a restart alone does not help |
| 130 | ended by Ctrl-C |

Plugins can bring commands of their own: see [the hook](hooks.md#mpreg_commands). If two plugins bring the same
command, it is an error that names both.
"""


def page() -> str:
    """The whole page."""
    root = main_context()
    sections: dict[str, list[str]] = {}
    for name in names():
        found = cast(Group, root.command).get_command(root, name)
        assert isinstance(found, LazyCommand), f"mpreg {name}: expected {KNOWN[name]} to be installed"
        sections.setdefault(found.section, []).append(sheet(name))
    return "\n".join([INTRO, *("\n".join([f"## {name}\n", *sheets]) for name, sheets in sections.items())])


def names() -> list[str]:
    """The commands directly below `mpreg` that mpreg's own distributions bring."""
    return [name for name in KNOWN if " " not in name]


def sheet(name: str) -> str:
    """The part of the page about a command, or about all in a group."""
    return "\n".join(map(_sheet, leaves(below(main_context(), name))))


def main_context() -> Context:
    """That of `mpreg` itself."""
    return cast("Context", typer.Context(typer.main.get_command(app), info_name="mpreg"))


def below(context: Context, name: str) -> Context:
    """The context of a command in a group. The command is imported."""
    _, command, _ = cast(Group, context.command).resolve_command(context, [name])
    assert command is not None
    return cast("Context", typer.Context(command, info_name=name, parent=cast("typer.Context", context)))


def leaves(context: Context) -> Iterator[Context]:
    """The contexts of all commands in a group, and in groups within it. A command that is no group is its own leaf."""
    if not isinstance(context.command, Group):
        yield context
        return
    if context.parent is not None and context.command.invoke_without_command:
        yield context
    for name in context.command.list_commands(context):
        yield from leaves(below(context, name))


def _sheet(context: Context) -> str:
    """A command's part of the page."""
    command = context.command
    path = context.command_path.removeprefix("mpreg ")
    text = " ".join((command.help or "").split())
    usage = " ".join([context.command_path, *command.collect_usage_pieces(context)])
    lines = [f"### mpreg {path}\n", f"{text}\n", f"```text\n{usage}\n```\n"]
    if example := getattr(command, "example", ""):
        lines.append(f"```sh\n{example}\n```\n")
    records = [*filter(None, (param.get_help_record(context) for param in command.params))]
    lines += ["| option | means |", "|---|---|"] if records else []
    lines += [f"| `{_cell(names)}` | {_cell(meaning)} |" for names, meaning in records]
    return "\n".join([*lines, ""]) if records else "\n".join(lines)


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


if __name__ == "__main__":
    print(page(), end="")
