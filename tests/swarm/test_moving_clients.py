"""A client that serves leaves a draining hub, and its next hub is slow."""

import anyio
import pytest

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ["quorum"])]

STALL_S = 2.0


@pytest.fixture
def layout():
    return "planet:2"


def test_its_service_stays_known_until_the_next_hub_has_it(federation):
    async def handle(request):
        pass

    async def ask(api):
        for _ in range(8):
            await api.request("pay", None, timeout=10, idempotent=True)
            await anyio.sleep(0.4)

    _, region, old, _, far = federation.hubs
    federation.hubs.append(new := federation.node("next", "local", old.region, region))
    new.start()
    federation.world.run(5)
    server = federation.client("server", [old, new], lambda it: it.api.serve("pay", handle))
    federation.world.run(2)
    old, new = (old, new) if server.api.hub == old.name else (new, old)
    old.process.spawn(old.api.drain)
    assert federation.wait(lambda: server.api.hub == new.name, 5, 0.000_1)
    new.process.pause()
    federation.world.later(STALL_S, new.process.resume)
    federation.world.run(0.3)
    federation.call(far, ask)
