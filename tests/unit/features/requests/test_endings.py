"""Each row of the table of `definite`, played in a federation: what the caller is told."""

from pathlib import Path

import pytest
from fleets import formed

from mpreg_client.wire import outcomes as endings
from mpreg_client.wire.outcomes import error_in
from mpreg_core.api.clusters import Cluster
from mpreg_node.features.requests.lifecycle import admission as room
from mpreg_node.features.requests.lifecycle import requests as requests_module

SERVER, CALLER = "c-us-2-1", "c-us-1-1"
PAGE = Path(__file__).parents[4] / "docs/reference/client.md"


@pytest.fixture
def fed(federation):
    made = formed(federation, regions=("us",))
    made.world.nodes[SERVER].handlers["pay"] = lambda invoke: ("", b"1")
    made.world.command(SERVER, lambda core: core.registry.serve("pay"))
    made.world.run(2)
    return made


def no_way(fed, patch):
    return fed.request(CALLER, "nobody-serves-this")


def hops_spent(fed, patch):
    patch.setattr(requests_module, "HOPS_MAX", 1)
    return fed.request(CALLER, "pay")


def time_spent(fed, patch):
    fed.request(CALLER, "pay")
    fed.world.command(SERVER, lambda core: core.registry.unserve("pay"))
    fed.world.run(0.5)
    return fed.request(CALLER, "pay", timeout_s=0.2)


def full(fed, patch):
    patch.setattr(room, "REQUESTS_PENDING_MAX", 0)
    return fed.request(CALLER, "pay")


def draining(fed, patch):
    server = fed.world.nodes[SERVER]
    server.core.state.phase = "draining"  # the others have not heard of it yet
    return fed.request("g", "pay", node=SERVER)


def not_served(fed, patch):
    del fed.world.nodes[SERVER].handlers["pay"]
    return fed.request(CALLER, "pay")


def not_connected(fed, patch):
    cluster = Cluster(id="billing", services=("bill",), endpoints=("http://down/",))
    fed.world.command("l-us-1", lambda core: core.registrations.register(cluster))
    fed.world.nodes["l-us-1"].handlers["bill"] = lambda invoke: ("unavailable", b"")
    fed.world.run(2)
    return fed.request("g", "bill")


def node_lost(fed, patch):
    fed.world.crash(SERVER)
    return fed.request(CALLER, "pay")


def program_lost(fed, patch):
    def dies(node, action):
        fed.world.later(0.01, lambda: fed.world.command(node.id, lambda core: lose(core, action.call)))

    def lose(core, call):
        lost = endings.INSTANCE_LOST
        core.requests.on_handled(call, lost.code, b"", lost.when, client="a program")

    patch.setattr(fed.world, "_invoke", dies)
    return fed.request(CALLER, "pay")


def no_room(fed, patch):
    fed.world.nodes[SERVER].handlers["pay"] = lambda invoke: ("", b"1" * 20_000)
    fed.crowd(SERVER, "l-us-2", size=20_000)
    return fed.request(CALLER, "pay")


def no_answer(fed, patch):
    fed.world.pause(SERVER)
    return fed.request(CALLER, "pay", timeout_s=0.5)


def handler_failed(fed, patch):
    fed.world.nodes[SERVER].handlers["pay"] = lambda invoke: ("handler_failed", b"")
    return fed.request(CALLER, "pay")


PLAYS = {
    endings.NO_WAY: no_way,
    endings.HOPS_SPENT: hops_spent,
    endings.TIME_SPENT: time_spent,
    endings.FULL: full,
    endings.DRAINING: draining,
    endings.NOT_SERVED: not_served,
    endings.NOT_CONNECTED: not_connected,
    endings.NODE_LOST: node_lost,
    endings.INSTANCE_LOST: program_lost,
    endings.REPLY_DROPPED: no_room,
    endings.NO_ANSWER: no_answer,
    endings.HANDLER_FAILED: handler_failed,
}
ELSEWHERE = {endings.NOT_SENT, endings.HUB_LOST, endings.NODE_STOPPED, endings.UNSUPPORTED}
ELSEWHERE |= {endings.REFUSED, endings.NO_BALANCER}
"""Others play these: `unit/client/test_definite.py`, `unit/api/test_departure.py`, `runtime/test_callers.py` and
`test_refusing_balancers.py`."""


def test_each_row_has_its_test():
    assert set(PLAYS) | ELSEWHERE == set(endings.ENDINGS)


@pytest.mark.slow
@pytest.mark.parametrize("row", PLAYS, ids=lambda row: PLAYS[row].__name__)
def test_an_error_is_definite_only_if_certainly_no_handler_began(fed, monkeypatch, row):
    error = error_in(PLAYS[row](fed, monkeypatch).reply, "")
    assert (error.code, error.definite) == (row.code, row.definite)


@pytest.mark.slow
def test_a_node_that_drains_says_when_to_try_again(fed, monkeypatch):
    assert error_in(draining(fed, monkeypatch).reply, "").retry_after_s == 1.0


@pytest.mark.slow
@pytest.mark.parametrize("code", sorted(endings.ERRORS))
def test_no_error_that_a_handler_raises_is_definite(fed, code):
    """It may come from a call that the handler made after it had charged the card."""
    fed.world.nodes[SERVER].handlers["pay"] = lambda invoke: (code, b"")
    error = error_in(fed.request("l-us-2", "pay").reply, "")
    assert (error.code, error.definite) == (code, False)


@pytest.mark.slow
def test_the_page_for_users_has_the_table():
    page = PAGE.read_text()
    for row in endings.ENDINGS:
        assert f"| {row.when} | `{row.code}` | {'yes' if row.definite else 'no'} |\n" in page
