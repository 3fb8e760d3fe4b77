"""Programs of 0.4.0 do not say how they send a method's arguments, and do not read what newer ones say."""

from contextlib import ExitStack
from itertools import product
from pathlib import Path
from subprocess import PIPE

import pytest
from releases import HEAD, install

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROGRAM = Path(__file__).parent / "probes/interface_program.py"


def test_an_interface_works_across_releases_and_gains_parameters_at_upgraded_servers(new_hub, tmp_path):
    releases, programs = {"new": HEAD, "old": install("6acfb0e5", tmp_path)}, {}
    with ExitStack() as stack:
        for (release, it), version in product(releases.items(), ("first", "second")):
            name = f"{release}-{version}"
            started = it.start(it.python, PROGRAM, new_hub.routing, name, version, stdin=PIPE, stdout=PIPE)
            programs[name] = stack.enter_context(started)
        same = [
            (f"{a}-{version}", f"{b}-{version}") for a, b, version in product(releases, releases, ("first", "second"))
        ]
        mixed = [("old-first", "new-second"), ("new-first", "new-second"), ("new-second", "new-first")]
        for caller, server in same + mixed:
            print(server, file=programs[caller].stdin, flush=True)
            assert programs[caller].stdout.readline() == '[10, "ada", {"a": 1}]\n', f"from {caller} to {server}"
