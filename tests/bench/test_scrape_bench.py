"""What Prometheus costs a hub with a thousand members."""

import time

import anyio
import pytest

from mpreg_admin_http.metrics.metrics import NodeMetrics
from mpreg_core.contracts.members import Address, Member
from mpreg_core.ids import PLANES
from mpreg_node.api.node import Node
from mpreg_node.config.load import read_config

pytestmark = pytest.mark.slow


def test_a_scrape_of_a_hub_with_a_thousand_members(figure):
    ports = {f"{plane}_port": 0 for plane in PLANES}
    node = {"id": "l", "hub_tier": "local", "region": "eu"}
    config, _ = read_config(data={"node": node, "network": {"listen_port": 0, **ports}}, env={})
    values = []

    async def scrape():
        async with Node(config) as api:
            table = api._state.lowest_first()[0].table
            for number in range(1_000):
                place = Address(f"10.0.{number // 250}.{number % 250}", 1, 2, 3, 4)
                member = Member(
                    id=f"c{number}",
                    incarnation=1,
                    status="alive",
                    tier="cluster",
                    region="eu",
                    address=place,
                    started_ms=1,
                )
                table.merge(0, member, "hello")
            metrics = NodeMetrics(api, [])
            for _ in range(20):
                began = time.process_time()
                metrics.exposition("")
                values.append((time.process_time() - began) * 1000)

    anyio.run(scrape)
    figure("scrape of a hub with 1,000 members", "ms", 20, values)
