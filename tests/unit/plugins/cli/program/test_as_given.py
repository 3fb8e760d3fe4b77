"""A verb gets the values that typer alone would give it."""

from typing import Annotated

import pytest
import typer
from typer.core import TyperCommand
from typer.testing import CliRunner

from mpreg_cli.program.options import VerbCommand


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
        got.extend([names, tag, port, region, scope, count, ctx.params["tag"]])

    assert CliRunner().invoke(app, words).exit_code == 0
    return got


@pytest.mark.slow_except_first
@pytest.mark.parametrize("words", ["", "a --tag x --port 1", "a b --tag x --tag y --region '' --scope s --count 2"])
def test_a_value_is_as_typer_gives_it(words):
    assert values(VerbCommand, words) == values(TyperCommand, words)
