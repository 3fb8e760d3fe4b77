"""The entry point: declares `simulate`, `plugins check` and `plugins new`. `mpreg --help` imports this module."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl

HOME = "mpreg_testkit.commands"
COMMANDS = (
    CommandSpec("simulate", "Simulate a federation under injected faults.", f"{HOME}.simulate:command", section="Run"),
    CommandSpec("plugins check", "Run the conformance checks on a strategy.", f"{HOME}.check:command"),
    CommandSpec("plugins new", "Create a working plugin project with tests.", f"{HOME}.new:command"),
)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """Provide them."""
    return COMMANDS
