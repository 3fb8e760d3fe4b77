"""A verb gets the values that typer alone would give it."""

from typing import Annotated

import pytest
import typer
from typer.core import TyperCommand
from typer.testing import CliRunner

from mpreg_cli.program.options import CONVERTS_LISTS_LATE, VerbCommand


def values(kind, words):
    app, got = typer.Typer(), []

    @app.command(cls=kind)
    def verb(
        ctx: typer.Context,
        names: Annotated[list[str] | None, typer.Argument()] = None,
        tag: list[str] | None = None,
        port: list[int] | None = None,
        region: str | None = None,
        scope: str = "pool",
        count: int | None = None,
    ):
        got.extend([names, tag, port, region, scope, count, ctx.params["tag"], ctx.params["names"]])

    assert CliRunner().invoke(app, words).exit_code == 0
    return got


@pytest.mark.slow_except_first
@pytest.mark.parametrize("words", ["", "a --tag x --port 1", "a b --tag x --tag y --region '' --scope s --count 2"])
def test_a_value_is_as_typer_gives_it(words):
    assert values(VerbCommand, words)[:-1] == values(TyperCommand, words)[:-1]


@pytest.mark.skipif(not CONVERTS_LISTS_LATE, reason="needs typer 0.29 or 0.30")
def test_the_context_has_arguments_as_a_tuple_as_in_0_4_0():
    assert values(VerbCommand, "a b")[-1] == ("a", "b")
