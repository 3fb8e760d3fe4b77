"""Each mix of the hubs and programs of a release and of the head has every feature."""

import json
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from subprocess import PIPE

import pytest
from release_hubs import Hub, until
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

PROBES = Path(__file__).with_name("probes")
HEADERS = {"tenant": "acme"}


@pytest.fixture(scope="module", params=[("new", "old"), ("old", "new")], ids="-above-".join)
def hubs(request, release, tmp_path_factory):
    """A global hub and a regional one below it, by their age."""
    upper, lower = request.param
    top, below = Hub(tmp_path_factory.mktemp(upper), upper), Hub(tmp_path_factory.mktemp(lower), lower, "regional")
    below.config["node"]["parent_hub"] = top.name
    below.knows(top)
    with top, below:
        for hub in (top, below):
            hub.start(HEAD if hub.name == "new" else release)
            hub.wait()
        below.wait_for_quorum()
        yield {hub.name: hub for hub in (top, below)}


def outputs(program, release, hubs):
    """Run a program of each age at each hub, and have each call all. Return their lines, by caller and server."""
    programs, lines = {}, {}
    with ExitStack() as stack:
        for (age, it), at in product({"new": HEAD, "old": release}.items(), hubs):
            name, file = f"{program}-{age}-at-{at}", PROBES / f"{program}_program.py"
            started = it.start(it.python, file, hubs[at].routing, name, stdin=PIPE, stdout=PIPE)
            programs[name] = stack.enter_context(started)
        for caller, server in product(programs, repeat=2):
            print(server, file=programs[caller].stdin, flush=True)
            lines[caller, server] = programs[caller].stdout.readline()
    return lines


def test_streams_and_bodies_arrive_whole(release, hubs):
    lines = outputs("stream", release, hubs)
    assert lines == dict.fromkeys(lines, "True True no more\n")


def test_requests_messages_and_jobs_keep_their_headers(release, hubs):
    arrived = {pair: json.loads(line) for pair, line in outputs("feature", release, hubs).items()}
    expected = {"request": [HEADERS, 3], "reply": HEADERS, "put": HEADERS, "published": HEADERS}
    assert arrived == dict.fromkeys(arrived, expected)


def test_a_hub_of_the_release_reads_the_capabilities_of_the_head(hubs):
    """It refuses this policy while it takes a node for older, and shows no counts without a list of services."""
    policy = {"value": {"balancer": "nearest", "require_balancer": True}}
    (regional,) = (it for it in hubs.values() if it.config["node"]["hub_tier"] == "regional")
    for hub in hubs.values():

        def children(hub=hub):
            return {it["id"]: it["children"] for it in hub.must("GET", "/api/topology")["nodes"]}

        until(lambda: children()[regional.name] == 0, f"{hub.name} has the summary of {regional.name}")
        hub.must("PUT", "/api/state/mpreg.policy/pay", policy)


def test_a_program_of_the_release_gets_the_eventual_keys_that_it_asks_for(release, hubs):
    hubs["new"].must("PUT", "/api/state/decided", {"value": 0})
    with release.start(release.python, PROBES / "keys_program.py", hubs["new"].routing, stdout=PIPE) as program:
        assert program.stdout.read().split() == ["last_write_wins", "last_write_wins", "consensus"]
