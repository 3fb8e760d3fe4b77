"""Commands that a plugin adds to `mpreg`. The module is small, because every call of `mpreg` may import it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CommandSpec:
    """A command of `mpreg`.

    - `name`: the words after `mpreg`. `members` is a command, `plugins check` a command of the group `plugins`.
    - `summary`: its line in help.
    - `target`: `module:name` of a function with typer's annotations, or of a `typer.Typer` with several commands. It is
      imported when the command is called. If the function's docstring ends with `Example: mpreg ...`, so does its help.
    - `section`: the heading in `mpreg --help`. A group's own help has no headings.
    """

    name: str
    summary: str
    target: str
    section: str = "From plugins"
