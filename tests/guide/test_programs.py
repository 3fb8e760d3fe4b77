"""The programs of the deployment guides."""

import os
import subprocess
import sys

import pytest


@pytest.mark.slow_except_first
@pytest.mark.parametrize("program", ["production.start_node", "validation.validate_config", "tools.network_test"])
def test_the_help_of_a_program_is_that_of_a_command(program):
    """Plain lines, in which no option is cut off."""
    command = [sys.executable, "-m", f"mpreg.{program}", "--help"]
    printed = subprocess.run(command, env=os.environ | {"COLUMNS": "80"}, capture_output=True, text=True, check=True)
    assert printed.stdout.startswith(f"Usage: python -m mpreg.{program} [OPTIONS]\n")
    assert printed.stdout.isascii()
