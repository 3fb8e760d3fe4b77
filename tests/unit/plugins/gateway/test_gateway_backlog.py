"""The gateway's requests count in the backlog of their service."""

import anyio
import pytest
from real_nodes import until

from mpreg_node.features.requests.lifecycle.demand import backlogs

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

REQUEST = b"GET / HTTP/1.1\r\nHost: late.service.mpreg\r\nX-Mpreg-Wait-For-Ready: true\r\n\r\n"


@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_request_counts_while_it_waits_for_an_instance_and_then_for_a_slot(site, path):
    async with site(path) as it:
        core = it.gateway.api._driver.core.itself

        def waiting():
            queues = core.requests.locator.planner.breakers.queues
            found = backlogs(core.state.now_ns, queues, core.requests.admission, core.searches.polling())
            return {name: each.waiting for name, each in found.items()}

        clients = [await it.client() for _ in range(4)]
        for client in clients:
            await client.send(REQUEST)
        await until(lambda: waiting() == {"late": 4})
        await clients[0].stream.aclose()
        await until(lambda: waiting() == {"late": 3})
        app = await it.application("a", it.hub, "late", concurrency=1, handle=lambda *_: anyio.sleep_forever())
        await until(lambda: app.requests and waiting() == {"late": 2})
