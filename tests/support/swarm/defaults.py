"""What must hold for hubs whose files say only who they are, and where the others are."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from mpreg_core import MpregError
from swarm.federation import Federation, NodeHost, Violation

WITHIN_S = 60


def _succeeds(federation: Federation, hub: NodeHost, work: Callable[[Any], Any]) -> bool:
    try:
        federation.call(hub, work)
    except MpregError:
        return False
    return True


def start_apart(federation: Federation, rng: Random) -> None:
    """Start the hubs on two sides of a partition. At most one of them may create a key."""
    hubs = rng.sample(federation.hubs, len(federation.hubs))
    cut = rng.randrange(1, len(hubs))
    federation.world.network.partition([hub.machine.name for hub in hubs[:cut]])
    for hub in hubs:
        hub.start()
    federation.world.run(rng.uniform(5, 40))

    async def create(node: Any) -> None:
        await node.state.put("apart", 1, scope=federation.scope, if_absent=True)

    winners = [hub.name for hub in federation.deciders if hub.is_running and _succeeds(federation, hub, create)]
    federation.world.network.heal()
    if len(winners) > 1:
        raise Violation("defaults", f"{winners} started apart, and each has created the same key")


def check_restart(federation: Federation, rng: Random) -> None:
    """Each hub reads a write at once, and again after all have restarted under new host names."""

    async def require_value(node: Any, when: str) -> None:
        found = [entry.value for entry in await node.state.scan("kept", scope=federation.scope)]
        if found != [1]:
            federation.fail(Violation("defaults", f"an acknowledged write reads as {found} {when}"))

    def require_everywhere(when: str) -> None:
        for hub in federation.deciders:
            read = partial(_succeeds, federation, hub, partial(require_value, when=f"at {hub.name} {when}"))
            if not federation.wait(lambda hub=hub, read=read: hub.is_running and read(), WITHIN_S):
                raise Violation("defaults", f"{hub.name} cannot read a key {when}")

    federation.call(rng.choice(federation.deciders), lambda node: node.state.put("kept", 1, scope=federation.scope))
    require_everywhere("right after it")
    for hub in federation.hubs:
        hub.kill()
    for hub in federation.hubs:
        hub.start()
    require_everywhere("after a restart")
