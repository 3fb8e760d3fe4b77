"""A handler that passes on the error of its own request has failed like any other: the route to it is healthy."""

import pytest

from mpreg_core.units import NS_PER_S
from mpreg_testkit import Fleet, installed_parts

CALLER, SERVERS = "us-east-1-c1", ("eu-west-1-c1", "eu-west-2-c1")


def ask(world, service):
    return world.ask(
        CALLER, lambda core, answer: core.requests.ask(answer, service, b"1", 5 * NS_PER_S, idempotent=True)
    )


def failing_with(code, servers):
    """The world, and the calls of the service `pay` so far."""
    world, calls = Fleet.of_shape(installed_parts(), 1, 2, 2, 1).world, []
    world.run(8)
    for server in servers:
        world.nodes[server].handlers["pay"] = lambda invoke: calls.append(invoke) or (code, b"")
        world.command(server, lambda core: core.registry.serve("pay"))
    world.run(2)
    return world, calls


@pytest.mark.slow
@pytest.mark.parametrize("instances", [1, 2])
@pytest.mark.parametrize("code", ["handler_failed", "no_route", "unavailable", "overloaded", "timeout"])
def test_each_instance_runs_once_and_the_caller_does_not_wait(code, instances):
    world, calls = failing_with(code, SERVERS[:instances])
    token = ask(world, "pay")
    world.run(6)
    outcome = world.nodes[CALLER].results[token]
    assert (outcome.reply.code, outcome.reply.delivered, len(calls)) == (code, True, instances)
    assert outcome.duration_ns < NS_PER_S


def test_no_router_counts_it_against_a_next_hop(monkeypatch):
    world, _ = failing_with("no_route", SERVERS[:1])
    router, outcomes = world.nodes[CALLER].core.state.own_pool().router.machine, []
    monkeypatch.setattr(router, "on_outcome", lambda now_ns, hop, ok, duration_ns: outcomes.append(ok) or ())
    ask(world, "pay")
    world.run(6)
    assert outcomes == [True]
