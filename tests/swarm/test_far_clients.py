"""A client gets a definite result in time, although its hub is far."""

import anyio
import pytest
from swarm.federation import formed
from swarm.plan import calm

from mpreg_client import MpregError

pytestmark = pytest.mark.slow


@pytest.fixture
def federation(tmp_path):
    with formed(calm(0, "quorum", "hubs:2", {}), tmp_path, lambda record: None) as made:
        yield made


@pytest.mark.parametrize("hub", [0, 1], ids=["its own hub", "another hub"])
def test_the_refusal_of_a_queue_reaches_a_far_client_before_its_deadline(federation, hub):
    async def hang(request):
        await anyio.sleep_forever()

    async def ask(api):
        try:
            await api.request("slow", None, timeout=2)
        except MpregError as error:
            return error.code, error.definite

    server = federation.client("server", [federation.hubs[hub]])
    caller = federation.client("caller", federation.hubs[:1], far_s=0.1)
    assert federation.wait(lambda: server.is_running and caller.is_running, 10)
    federation.call(server, lambda api: api.serve("slow", hang, concurrency=1))
    server.process.spawn(lambda: server.api.request("slow", None, timeout=60))
    federation.world.run(2)
    assert federation.call(caller, ask) == ("overloaded", True)
