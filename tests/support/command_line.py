"""The command line in the process of a test. A `conftest.py` imports the fixtures."""

import logging
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest
from typer.testing import CliRunner

from mpreg_cli.program import plugin_commands as brought
from mpreg_cli.program.main import app
from mpreg_client.connection.environment import CLIENT_VARIABLES

_spec = spec_from_file_location("cli_reference", Path(__file__).parents[2] / "contrib" / "tools" / "cli_reference.py")
reference = module_from_spec(_spec)
"""The script that writes the reference page. It also finds each command as the command line does."""
_spec.loader.exec_module(reference)


_speaks = brought.speaks_of_commands
_known = cache(_speaks)


@pytest.fixture(autouse=True)
def own_environment(monkeypatch):
    """No setting of who runs the tests has a say. The files of mpreg's own plugins are read once for all tests."""
    monkeypatch.setattr(
        brought, "speaks_of_commands", lambda module: (_known if module.startswith("mpreg_") else _speaks)(module)
    )
    for name in ("MPREG_API", *CLIENT_VARIABLES, "MPREG_CONFIG_PATH", "MPREG_PLUGINS", "MPREG_PLUGINS_BLOCK"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def cli():
    """`cli("state", "get", "k")` runs the command line in this process: exit_code, stdout, stderr."""
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield lambda *args: CliRunner().invoke(app, [*args], prog_name="mpreg")
    root.handlers[:] = handlers  # `run` logs to the stderr of its own call, which is closed now
    root.setLevel(level)
