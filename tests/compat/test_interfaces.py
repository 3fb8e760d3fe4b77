"""Programs of a release and of the head call each other through an interface that has gained a parameter."""

from contextlib import ExitStack
from itertools import product
from pathlib import Path
from subprocess import PIPE

import pytest
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROGRAM = Path(__file__).parent / "probes/interface_program.py"


def test_an_interface_works_across_releases_and_gains_parameters(new_hub, release):
    releases, programs = {"new": HEAD, "old": release}, {}
    with ExitStack() as stack:
        for (age, it), version in product(releases.items(), ("first", "second")):
            name = f"{age}-{version}"
            started = it.start(it.python, PROGRAM, new_hub.routing, name, version, stdin=PIPE, stdout=PIPE)
            programs[name] = stack.enter_context(started)
        for caller, server in product(programs, repeat=2):
            print(server, file=programs[caller].stdin, flush=True)
            assert programs[caller].stdout.readline() == '[10, "ada", {"a": 1}]\n', f"from {caller} to {server}"
