"""`doctor` names a service whose application fails the requests of a gateway."""

import pytest
from real_nodes import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_responses_of_500_are_a_finding(site, path):
    async with site(path) as it:
        it.app.status = 500
        assert {(await it.ask()).status for _ in range(5)} == {500}
        await until(lambda: ("service_failing", "web") in [(each.kind, each.where) for each in it.hub.api.findings()])
