"""The options that commands of several distributions share, and how quickly and forgivingly they are read."""

import json
import re
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal, NamedTuple

import typer
from typer.core import TyperCommand

from mpreg_cli.program.exits import fail

if TYPE_CHECKING:
    from typer._click import Context, HelpFormatter, Parameter

Output = Literal["table", "json"]

OutputOption = Annotated[
    Output | None,
    typer.Option("--output", "-o", show_default=False, help="Default: table in a terminal, else json."),
]
BACKENDS = ("asyncio", "trio")
BackendOption = Annotated[str, typer.Option("--backend", metavar="NAME", help="asyncio or trio.")]


def wants_json(output: Output | None) -> bool:
    """Whether to print JSON: `--output` decides, and else whether stdout is a terminal."""
    return output == "json" or (output is None and not sys.stdout.isatty())


class AsGiven(NamedTuple):
    """Converts a parameter's value only if it needs a conversion. `convert` gives typer's own converter.

    Typer leaves every value to pydantic, even an option that was not given. The import of pydantic takes longer
    than all other work of most verbs.
    """

    convert: Callable[[], Any]

    def coerce(self, value: Any, param: Any, ctx: "Context") -> Any:
        """The value as the command takes it. Raises `typer.BadParameter`."""
        if value is None:
            return None
        if param.type_descriptor.annotation is str:
            return value
        if param.type_descriptor.annotation == list[str]:
            return list(value)
        return self.convert().coerce(value, param=param, ctx=ctx)


def convert_little(params: "list[Parameter]") -> "list[Parameter]":
    """Patch the parameters to convert only the values that need it, and return them."""
    for param in params:
        convert = getattr(param, "get_runtime_param", None)  # it is not public
        if convert and not isinstance(convert, partial):
            vars(param)["get_runtime_param"] = partial(AsGiven, convert)
    return params


class VerbCommand(TyperCommand):
    """A command that starts quickly. If its docstring ends with `Example: ...`, that is the end of its help."""

    def __init__(self, name: str | None, *, help: str | None = None, **attrs: Any) -> None:
        text, _, self.example = (help or "").partition("\n\nExample: ")
        super().__init__(name, help=text, **attrs)
        for param in self.params:
            if param.param_type_name == "argument":
                vars(param)["get_help_record"] = partial(_without_type, param.get_help_record)

    def get_params(self, ctx: "Context") -> "list[Parameter]":
        """The parameters, that of `--help` included."""
        return convert_little(super().get_params(ctx))

    def format_epilog(self, ctx: "Context", formatter: "HelpFormatter") -> None:
        """The end of help."""
        write_example(self.example, formatter)
        super().format_epilog(ctx, formatter)


def _without_type(help_record: "Callable[[Context], tuple[str, str] | None]", ctx: "Context") -> tuple[str, str] | None:
    """Return an argument's row of help without the Python type that typer adds, as in `FILE <list[str]>`."""
    row = help_record(ctx)
    return row and (re.sub(r" <[^|]*>$", "", row[0]), row[1])  # choices stay: <yes|no>


def write_example(example: str, formatter: "HelpFormatter") -> None:
    """The part of a help with its example, if it has one. The line is never broken, so that people can copy it."""
    if example:
        with formatter.section("Example"):
            formatter.write(f"  {example}\n")


def json_or_text(text: str) -> Any:
    """The JSON that a text is, else the text itself. JSON has no NaN."""
    try:
        return json.loads(text, parse_constant=_not_json)
    except ValueError, RecursionError:
        return text


def _not_json(word: str) -> None:
    raise ValueError(word)


def check_backend(name: str) -> None:
    """End the program if there is no event loop of this name."""
    if name not in BACKENDS:
        fail(f"--backend: expected one of {', '.join(BACKENDS)}, got {name!r}", 2)
