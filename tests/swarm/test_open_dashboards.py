"""What open dashboards cost the federation, and what each of them gets."""

import json

import pytest
from swarm.http_api import served

from mpreg_core import Cluster
from mpreg_node.builtin.operations import calls
from mpreg_node.builtin.operations.query_budget import BURST_BYTES, BYTES_PER_S

pytestmark = pytest.mark.slow

POLL_S = 3


@pytest.fixture
def federation(tmp_path):
    with served("planet:2", tmp_path, {}) as made:
        yield made


def count_calls(federation, callers):
    """Let each hub count a call from each of many callers."""
    for hub in federation.hubs:
        state = hub.api._state
        for number in range(callers):
            state.calls.batch["pay", ("", f"caller-{number}".ljust(60, "x")), hub.name, "i", ""].append(10**6)
        state.calls.advance(state.now_ns, state.wall_offset_ns)


def bytes_in(hub):
    return hub.look(lambda node: node.counters())["mpreg_bytes_in_total", (("plane", "routing"),)]


def poll(federation, windows, seconds, callers):
    """Return the responses that a page for each window gets."""
    asked = {window: [] for window in windows}
    for _ in range(seconds // POLL_S):
        count_calls(federation, callers)
        for window, tasks in asked.items():
            tasks.append(federation.hubs[0].get(f"/api/federation/traffic?bounded=true&service=pay&window={window}"))
        federation.world.run(POLL_S)
    return [[json.loads(it.result()) for it in tasks] for tasks in asked.values()]


def test_many_pages_share_a_budget_and_take_turns(federation):
    before = bytes_in(federation.hubs[0])
    pages = poll(federation, range(10, 130, 10), 45, callers=400)
    under_way = calls.QUERIES_AT_ONCE * len(federation.hubs) * 400 * 150
    assert bytes_in(federation.hubs[0]) - before < BURST_BYTES + 45 * BYTES_PER_S + under_way
    for page in pages:
        assert any(it["delayed"] for it in page)
        assert len({it["end"] for it in page if it["total"]["requests"]}) >= 2


@pytest.mark.parametrize("query", ["limit=11", "status=unhealthy", "name=pay"])
def test_reading_the_catalog_again_takes_from_that_budget(federation, query):
    async def register(hub):
        for number in range(10):
            await hub.register(Cluster(id=f"pay-{number}", services=["pay"], tags={"large": "x" * 100_000}))

    top, far = federation.hubs[0], federation.hubs[-1]
    federation.call(far, register)
    federation.world.run(5)
    before, answers = bytes_in(top), []
    for _ in range(20):
        answers.append(json.loads(federation.get(top, f"/api/services?bounded=true&{query}")))
        federation.world.run(1)
    assert 2 <= sum("delayed" not in it for it in answers[5:]) < 10
    assert bytes_in(top) - before < BURST_BYTES + 30 * BYTES_PER_S + 1_100_000
    assert json.loads(federation.get(top, "/api/services"))["services"][0]["total"] == 10


def test_the_pages_of_a_quiet_federation_are_never_delayed(federation):
    pages = poll(federation, range(10, 130, 10), 15, callers=1)
    assert not any(it["delayed"] or it["omitted"] or it["unlisted"] for page in pages for it in page)


def test_a_long_list_is_cut_only_for_a_reader_that_asks_for_bounds(federation):
    count_calls(federation, 400)
    federation.world.run(5)
    path = "/api/federation/traffic?service=pay&bounded="
    cut, whole = (json.loads(federation.get(federation.hubs[0], path + it)) for it in ("true", "false"))
    assert (len(cut["callers"]), cut["omitted"], len(whole["callers"]), whole["omitted"]) == (1000, 1000, 2000, 0)
    assert cut["total"] == whole["total"]


def test_no_further_node_is_asked_once_the_responses_are_too_large(federation, monkeypatch):
    monkeypatch.setattr(calls, "ASKED_AT_ONCE", 1)
    monkeypatch.setattr(calls, "GATHERED_BYTES_MAX", 20_000)
    count_calls(federation, 400)
    federation.world.run(5)
    found = json.loads(federation.get(federation.hubs[0], "/api/federation/traffic?service=pay&bounded=true"))
    assert (found["total"]["requests"], found["unlisted"], found["unreachable"]) == (800, 3, [])
