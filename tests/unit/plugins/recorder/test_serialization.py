"""A frozen node can be thawed after a bug was fixed."""

import importlib
import sys
from random import Random

import msgspec
import pytest

from mpreg_core import HealthCheck
from mpreg_recorder import allowlist, serialization
from mpreg_recorder.serialization import freeze, thaw
from mpreg_testkit import Fleet, installed_parts

BEFORE = """
def greeter(name):
    return lambda: f"hello {name}"
"""
AFTER = """
def other():
    return lambda: "another function"

def greeter(name):
    return lambda: f"good day {name}"
"""


def test_a_frozen_function_is_found_again_in_changed_code(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(allowlist, "trusted", {"fixed"})
    module = tmp_path / "fixed.py"
    module.write_text(BEFORE)
    frozen = serialization.freeze(importlib.import_module("fixed").greeter("you"))
    assert serialization.thaw(frozen)() == "hello you"
    module.write_text(AFTER)
    monkeypatch.delitem(sys.modules, "fixed")
    serialization.codes.cache_clear()
    importlib.invalidate_caches()
    assert serialization.thaw(frozen)() == "good day you"


def fleet_with_a_newcomer():
    fleet = Fleet.of_shape(installed_parts(), 1, 0, 0)
    fleet.world.run(5)
    for number in range(2_000):  # it gives them for more than the 10 ms after which `run_until` asks again
        fleet.put("global-1", f"k{number}", Random(number).randbytes(500).hex(), "pool")
    fleet.add("new", "regional", "us-east", "global-1")
    return fleet


@pytest.mark.slow
def test_a_newcomer_can_be_frozen_while_it_fetches_all_values():
    fleet = fleet_with_a_newcomer()
    fleet.world.bandwidth.limit(fleet.regions["global-1"], "us-east", 125_000)
    core = fleet.world.nodes["new"].core

    def progress(of=core):
        return of.state.stacks["global"].catch_up() if "global" in of.state.stacks else None

    assert fleet.world.run_until(progress, 20) < 20
    assert progress(serialization.thaw(serialization.freeze(core))) == progress()


@pytest.mark.parametrize("text", [b'{"id":"a"}', b'{"id":"a","timeout":10.0}', b'{"id":"a","interval":2.0}'])
def test_a_thawed_struct_omits_the_same_defaults(text):
    assert msgspec.json.encode(thaw(freeze(msgspec.json.decode(text, type=HealthCheck)))) == text
