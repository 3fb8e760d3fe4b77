"""The event `RequestPassed` of a running node."""

import pytest
from real_nodes import port_of

from mpreg_client import Client
from mpreg_client.runtime.traces import new_trace
from mpreg_core.contracts.events import RequestPassed

pytestmark = pytest.mark.anyio


async def test_a_running_node_reports_passed_requests_only_while_somebody_listens(node):
    async def pay(request):
        return 1

    embedded = node("g", "global", "eu")
    async with embedded as hub, Client(port_of(embedded)) as client:
        await client.serve("pay", pay)
        noted = embedded.driver.core.itself.requests.log
        assert not noted.is_observed
        for kinds in ((RequestPassed,), ()):
            async with hub.events(*kinds) as events:
                await client.request("pay", 1, trace=new_trace())
                async for occurrence in events:
                    if isinstance(occurrence.event, RequestPassed):
                        break
            assert not noted.is_observed
