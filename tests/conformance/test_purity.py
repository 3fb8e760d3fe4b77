"""The check `purity` looks at the code that the machine runs, and at nothing else of its package."""

import sys
from dataclasses import replace

import pytest
from planted import LooksAtTheClock, detector

from mpreg_testkit import check_strategy
from mpreg_testkit.conformance.sources import impure_import
from mpreg_testkit.conformance.stand_ins import RUMOURS

SERVICE = "import anyio, httpx, socket"
PLUGIN = "from mixed import machine, service"


@pytest.fixture
def package(tmp_path, monkeypatch):
    """Makes the package `mixed` of these modules, all of them imported."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "httpx", sys)  # whether it is installed does not matter

    def make(**modules):
        (tmp_path / "mixed").mkdir()
        for name, source in {"__init__": "", **modules}.items():
            (tmp_path / "mixed" / f"{name}.py").write_text(source)
        for name in modules:
            __import__(f"mixed.{name}")

    yield make
    for name in [name for name in sys.modules if name.partition(".")[0] == "mixed"]:
        del sys.modules[name]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "helper", "found"),
    [
        ("import heapq\nfrom random import Random", "", None),
        ("from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import anyio", "", None),
        ("import heapq\nimport httpx", "", ("machine.py", 2, "httpx")),
        ("from random import randint", "", ("machine.py", 1, "random.randint")),
        ("from mixed.helper import x", "import time\nx = 1", ("helper.py", 1, "time")),
        ("from . import helper", "def f():\n    from os import path", ("helper.py", 2, "os.path")),
    ],
)
def test_a_service_beside_the_machine_may_do_what_the_machine_may_not(package, machine, helper, found):
    package(helper=helper, machine=machine, service=SERVICE, plugin=PLUGIN)
    seen = impure_import("mixed.machine")
    assert (seen and (seen.path.name, seen.line, seen.name)) == found


GAMBLER = """
import random
from mpreg_testkit.conformance.stand_ins import Rumours

class Gambler(Rumours):
    def on_deadline(self, now_ns):
        random.random()
        return super().on_deadline(now_ns)
"""


def test_an_import_is_named_also_if_the_guarded_pool_cannot_form(package):
    package(machine=GAMBLER)
    spec = replace(RUMOURS, name="gambler", create=sys.modules["mixed.machine"].Gambler)
    (finding,) = check_strategy(spec, only=("purity",)).failed
    assert finding.detail == "expected only what its context gives; got machine.py:2 imports random"


def test_a_call_is_named_also_if_the_guarded_pool_cannot_form():
    (finding,) = check_strategy(detector(LooksAtTheClock), only=("purity",)).failed
    assert finding.detail == "expected the rule 'purity' to hold; got on_deadline called time.monotonic"
