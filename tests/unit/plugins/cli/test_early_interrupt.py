"""Ctrl-C ends `mpreg` quietly, also while it still imports its modules."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

INTERRUPTED = """
import importlib, os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, given: event == "import" and given[0] == "typer" and os.kill(os.getpid(), signal.SIGINT))
module, name = sys.argv.pop().split(":")
getattr(importlib.import_module(module), name)()
"""


@pytest.mark.slow
def test_an_interrupt_during_the_imports_prints_no_traceback():
    project = tomllib.loads((Path(__file__).resolve().parents[4] / "pyproject.toml").read_text())["project"]
    command = [sys.executable, "-c", INTERRUPTED, project["scripts"]["mpreg"]]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stderr) == (130, "")
