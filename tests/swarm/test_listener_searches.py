"""A listener searches for an instance behind other hubs. The hubs are whole nodes, as in the swarm."""

import pytest

from mpreg_core import Cluster, NoRouteError
from mpreg_node import InstanceSearch, LoadBalancer

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum"])]


def test_a_search_ends_if_no_hub_has_another_instance(federation):
    here, *others = federation.hubs
    for hub in others:
        application = Cluster(id=f"at-{hub.name}", services=("web",), endpoints=(f"http://{hub.machine.name}:9000",))
        federation.call(hub, lambda node, application=application: node.register(application))
    federation.world.run(1)

    async def search(node):
        it = InstanceSearch(LoadBalancer(node, "listener"), "web")
        it.open("caller", 5)
        for _ in others:
            it.on_refusal(await it.next(), None)
        with pytest.raises(NoRouteError):
            await it.next()

    federation.call(here, search)
