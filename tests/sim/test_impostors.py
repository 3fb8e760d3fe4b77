"""With TLS, a frame counts only if its sender is the owner of the certificate."""

import pytest
from certified import Certified

from mpreg_core.contracts.events import Published
from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow


def impostors(fed):
    """How many frames each node dropped because of their certificate."""
    kinds = {"impostor", "not_a_node"}
    counted = {
        node.id: sum(n for (_, labels), n in node.core.state.counters.items() if dict(labels).get("reason") in kinds)
        for node in fed.world.nodes.values()
    }
    return {node: count for node, count in counted.items() if count}


def test_no_strategy_sends_frames_under_another_name(fleet, combination):
    """Also if a hub fails and another one stands in for it."""
    fed = fleet(combination=combination, make_core=Certified)
    fed.grow(hubs=1, clusters=2, secured=True)
    standby = {"stands_by_for": "r-us", "primary_address": address_of("r-us")}
    fed.add("spare", "regional", "us", "g", secured=True, **standby)
    assert fed.world.run_until(fed.complete, 20) < 20
    fed.world.command("c-eu-1-1", lambda core: core.messages.subscribe("news"))
    fed.world.run(3)
    fed.world.crash("r-us")
    fed.world.run(15)
    assert fed.world.nodes["l-us-1"].core.uplink.hub == "spare"
    assert fed.request("c-us-1-1", "mpreg.echo", node="c-eu-1-1").reply.code == ""
    assert fed.propose("c-us-1-1", "k", 1).decided.status == "committed"
    fed.world.command("c-us-1-2", lambda core: core.messages.publish("news", b"1"))
    fed.world.run(2)
    assert [each.event.payload for each in fed.world.nodes["c-eu-1-1"].events if isinstance(each.event, Published)]
    assert impostors(fed) == {}
