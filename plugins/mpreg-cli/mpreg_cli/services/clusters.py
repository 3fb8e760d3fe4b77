"""`mpreg clusters`: the earlier name of `mpreg instances`. It has the same commands."""

from inspect import getdoc

from mpreg_cli.program.groups import group
from mpreg_cli.services import instances

app = group("The earlier name of `mpreg instances`.", "mpreg clusters list")

for command in instances.app.registered_commands:
    assert command.callback is not None
    text = (getdoc(command.callback) or "").replace("mpreg instances", "mpreg clusters")
    app.command(command.name, cls=command.cls, help=text)(command.callback)
