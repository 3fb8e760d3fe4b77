"""Plugin that registers `mpreg demo`. `mpreg --help` imports this module, so it imports no command."""

from collections.abc import Sequence

from mpreg_core import CommandSpec, hookimpl


@hookimpl
def mpreg_commands() -> Sequence[CommandSpec]:
    """The demo."""
    summary = "Run a whole federation on this machine."
    return [CommandSpec("demo", summary, "mpreg.demo.command:command", section="Run")]
