"""An application outlives the only node of its region if a hub of another region can take it over."""

import pytest

from mpreg_core import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum"])]


@pytest.mark.parametrize(("tier", "lost"), [("global", ["handler"]), ("regional", ["application", "handler"])])
def test_doctor_names_the_services_that_the_loss_of_that_node_takes(federation, tier, lost):
    async def handle(request):
        pass

    first = federation.hubs[0]
    only = federation.node("only", tier, "eu-west", first if tier == "regional" else None)
    federation.hubs.append(only)
    only.start()
    federation.world.run(15)
    application = Cluster(id="a", services=["application"], endpoints=[f"http://{federation.machine('eu-west').name}"])
    federation.call(only, lambda node: node.register(application))
    federation.call(only, lambda node: node.serve("handler", handle))
    federation.world.run(10)

    def predicted(name):
        return federation.call(first, lambda node: node.feature("operations").tolerance(name)).losses[0].services

    assert (predicted("only"), predicted("eu-west")) == (lost, ["application", "handler"])
    only.kill()
    federation.world.run(40)
    services = federation.call(first, lambda node: node.catalog()).services
    assert [it.name for it in services if it.status == "unhealthy"] == lost
