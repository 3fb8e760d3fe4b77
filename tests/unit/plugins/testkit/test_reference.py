"""The reference pages: the example runs, and every public name is told of."""

import re
from pathlib import Path

import pytest

import mpreg_testkit

FOLDER = Path(__file__).resolve().parents[4] / "docs" / "reference"
SIMULATOR = (FOLDER / "sim.md").read_text()
PAGES = SIMULATOR + (FOLDER / "conformance.md").read_text()


@pytest.mark.slow
def test_the_example_runs():
    (code,) = re.findall(r"```python\n(.*?)```", SIMULATOR, re.DOTALL)
    exec(compile(code, "sim.md", "exec"), {})


@pytest.mark.parametrize("name", sorted(mpreg_testkit._HOME))
def test_every_public_name_loads_and_is_on_a_page(name):
    assert getattr(mpreg_testkit, name) is not None
    assert re.search(rf"`(?:mpreg_testkit\.)?{name}\b", PAGES)
