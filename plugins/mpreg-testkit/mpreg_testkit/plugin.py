"""The entry point: declares `simulate`, `plugins check` and `plugins new`. `mpreg --help` imports this module."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl

HOME = "mpreg_testkit.commands"
COMMANDS = (
    CommandSpec("simulate", "Try a fleet with faults in the simulator.", f"{HOME}.simulate:command", section="Run"),
    CommandSpec("plugins check", "Find out whether a strategy keeps its contract.", f"{HOME}.check:command"),
    CommandSpec("plugins new", "Begin a plugin project that works and has tests.", f"{HOME}.new:command"),
)


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """Provide them."""
    return COMMANDS
