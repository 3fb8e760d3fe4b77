"""Confirmation prompt for commands that cannot be undone."""

import sys

import typer

from mpreg_cli.program.exits import USAGE, fail


def sure(question: str, *, yes: bool) -> None:
    """End the program unless the operator agrees. A script has to say `--yes`."""
    if yes:
        return
    if not sys.stdin.isatty():
        fail(f"{question} Add --yes to confirm", USAGE)
    typer.confirm(question, abort=True, err=True)
