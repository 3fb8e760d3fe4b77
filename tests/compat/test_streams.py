"""Streams and bodies work between the hubs and programs of a release and those of the head."""

from contextlib import ExitStack
from itertools import product
from pathlib import Path
from subprocess import PIPE

import pytest
from release_hubs import Hub
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROGRAM = Path(__file__).parent / "probes/stream_program.py"


def test_each_mix_of_caller_hubs_and_server_streams(tmp_path_factory, release):
    releases, hubs, programs = {"new": HEAD, "old": release}, {}, {}
    with ExitStack() as stack:
        for name, tier, parent in (("new", "global", None), ("old", "regional", "new")):
            hub = hubs[name] = Hub(tmp_path_factory.mktemp(name), name, tier)
            hub.config["node"]["parent_hub"] = parent
            if parent:
                hub.knows(hubs[parent])
            stack.enter_context(hub).start(releases[name])
            hub.wait()
        for (own, it), (at, hub) in product(releases.items(), hubs.items()):
            started = it.start(it.python, PROGRAM, hub.routing, f"{own}-at-{at}", stdin=PIPE, stdout=PIPE)
            programs[f"{own}-at-{at}"] = stack.enter_context(started)
        for caller, server in product(programs, repeat=2):
            print(server, file=programs[caller].stdin, flush=True)
            assert programs[caller].stdout.readline() == "True True no more\n", f"from {caller} to {server}"
