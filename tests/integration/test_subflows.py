"""A client across a thin, lossy link, with the real kernel: only its `TCP_INFO` and its backlog start the subflows."""

import socket

import anyio
import pytest
from gameday.deployment import LAYOUTS, REGIONS, Deployment
from namespaces import inside
from network_hosts import regions_of
from slow_switch import Way

from mpreg_client import Client, request_body, serving_body, tls_context
from mpreg_core.sockets.subflow import ANY_RATE, SO_MAX_PACING_RATE

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(180)]


async def use(client):
    multiplexer, sizes = client._entered.link._multiplexer, []

    def has_both_kinds():
        return {it.is_bulk for it in multiplexer.subflows} == {False, True}

    async def tokens(request):
        number = 0
        while not sizes:
            yield (number := number + 1)
            await anyio.sleep(0.02)

    async def size(request, body):
        return sum([len(part) async for part in body])

    async def read():
        got = [it async for it in client.stream("tokens", None)]
        assert got == list(range(1, 1 + len(got)))

    await client.serve("tokens", tokens)
    async with serving_body(client, "size", size), anyio.create_task_group() as tasks:
        assert not multiplexer.subflows
        for _ in range(4):
            tasks.start_soon(read)
        while not sizes:
            is_last = has_both_kinds()
            reply = await request_body(client, "size", bytes(500_000))
            sizes += [reply.payload] * is_last
    assert sizes == [500_000]
    for it in multiplexer.subflows:
        assert (it.writer.socket.getsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE) == ANY_RATE) == it.is_bulk
    while multiplexer.subflows:
        await anyio.sleep(0.2)
    assert client._entered.link._multiplexer is multiplexer


def test_bulk_and_streams_get_subflows_through_a_firewall_and_a_quiet_link_closes_them(tools, tmp_path):
    regions = {"cloud": [f"{region}-global" for region in REGIONS], "home": ["laptop"]}
    with regions_of(regions, Way(delay_ms=20, mbit=10, loss=0.01), firewalls=True) as hosts:
        hosts.admit_only_replies("laptop")
        deployment = Deployment(tools, tmp_path, hosts, LAYOUTS["three"], {})
        for node in deployment.nodes.values():
            node.start()
        deployment.until_ready()

        async def main():
            tls = tls_context(str(tmp_path / "ca/ca.pem"))
            async with Client(f"{hosts.address('eu-global')}:8084", token=deployment.issue_token(), tls=tls) as client:
                with anyio.fail_after(100):
                    await use(client)

        with inside(hosts.of["laptop"]):
            anyio.run(main)
