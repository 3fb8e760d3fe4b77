"""The gateway behind a firewall that forgets its connections."""

import anyio
import pytest
from forgetful_firewall import forget_connections
from namespaces import inside
from network_hosts import network_of

from mpreg_gateway.connections import pool

pytestmark = [pytest.mark.anyio, pytest.mark.namespaces, pytest.mark.slow]


async def test_a_request_on_a_dropped_connection_is_repeated_on_a_new_one(site, monkeypatch):
    monkeypatch.setattr(pool, "IDLE_S", 600)
    with network_of(["host"], firewalls=True) as hosts, inside(hosts.of["host"]):
        async with site("own") as it:
            assert (await it.ask()).status == 200
            forget_connections(hosts.of["host"])
            with anyio.fail_after(15):
                assert (await it.ask()).status == 200
