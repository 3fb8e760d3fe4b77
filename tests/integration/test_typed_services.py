"""The manual's interface at a real hub, as the HTTP API, the command line and the metrics show it."""

import re

import anyio
import pytest
from stock import Shelf, Stock

from mpreg_client import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_a_declared_error_has_its_name_and_fields_and_is_no_failure(tools, tmp_path):
    config = tools.guide_config("hub", "global", "eu", network={"listen_host": "127.0.0.1"})
    hub = tools.node(tmp_path, config, ports=tools.free_ports())
    tools.until(hub.start().answers, 40, "the hub serves")

    def ask():
        for _ in range(30):
            status, body = hub.ask("POST", "/api/requests", {"service": "stock.reserve", "payload": {"item": "rum"}})
            error = body["error"]
            assert (status, error["name"], error["fields"]) == (422, "OutOfStockError", {"item": "rum", "left": 0})
        code, _, said = tools.mpreg("request", "stock.reserve", '{"item": "rum"}', "--api", hub.address("listen_port"))
        assert code == 1
        assert 'fields: {"item": "rum", "left": 0}' in said
        assert re.search(r'^mpreg_requests_total{.*"handler_failed".*} 0(\.0)?$', hub.page("/metrics"), re.MULTILINE)

    async def main():
        async with Client(f"127.0.0.1:{hub.ports['routing_port']}") as client:
            await client.serve_all(Stock, Shelf({}))
            await anyio.to_thread.run_sync(ask)
            assert [it.status for it in await client.services("stock.reserve")] == ["healthy"]

    anyio.run(main)
