"""A client cannot choose the address and the scheme that an application sees. A trusted proxy can."""

from ipaddress import ip_network

import pytest

from mpreg_core import Cluster
from mpreg_gateway.http.forwarded import Origin, replace_forwarded
from mpreg_gateway.http.http1 import parse_request
from mpreg_node import ConfigProblems

pytestmark = pytest.mark.anyio

FORGED = (
    "X-Forwarded-For: forged\r\nx-forwarded-PROTO: forged\r\nX_Forwarded-For: forged\r\nX-Forwarded-Ssl: forged\r\n"
    "X-Real-IP: forged\r\nForwarded: for=forged\r\nX-Forwarded-Host: forged\r\nX.Forwarded.For: forged\r\n"
)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_clients_own_values_are_replaced_in_requests_upgrades_and_trailers(site, path):
    async with site(path, gateway={"trusted_proxies": ["192.0.2.0/24"]}) as it:
        client = await it.client()
        for more in ("", "Connection: upgrade\r\nUpgrade: websocket\r\n", "Connection: x-forwarded-for\r\n"):
            await client.ask(fields=FORGED + more)
        await client.ask(fields=f"Transfer-Encoding: chunked\r\n\r\n0\r\n{FORGED}")
        assert "forged" not in str([(each.fields, each.trailers) for each in it.app.requests])
        seen = [each.values("x-forwarded-for") + each.values("x-forwarded-proto") for each in it.app.requests]
        assert seen == [["127.0.0.1", "http"]] * 4


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_trusted_proxys_values_are_kept_and_a_loop_still_ends(site, path):
    own = 'for=127.0.0.1;host="web.service.mpreg";proto=http;by=_mpreg'
    async with site(path, gateway={"trusted_proxies": ["::1", "127.0.0.1"]}) as it:
        chain = 'X-Forwarded-For: 2001:db8::1\r\nX-Forwarded-For: a";b\r\nX_Forwarded_For: forged\r\n'
        chain += "X.Real.Ip: forged\r\n"
        await it.ask(fields=f"{chain}X-Forwarded-Proto: https\r\nX-Forwarded-Host: shop.example\r\n")
        assert {name.decode(): value.decode() for name, value in it.app.requests[0].fields[1:]} == {
            "X-Forwarded-For": '2001:db8::1, a";b, 127.0.0.1',
            "X-Forwarded-Proto": "https",
            "X-Forwarded-Host": "shop.example",
            "X-Forwarded-Port": "443",
            "X-Real-Ip": "127.0.0.1",
            "Forwarded": f'for="[2001:db8::1]";host="shop.example";proto=https, for=unknown, {own}',
        }
        await it.ask(fields="Forwarded: for=192.0.2.1\r\n")
        assert it.app.requests[1].values("forwarded") == [f"for=192.0.2.1, {own}"]
        if path == "own":
            await it.hub.api.register(Cluster(id="loop", services=["loop"], endpoints=[f"http://127.0.0.1:{it.port}"]))
            assert (await it.ask("loop")).status == 508


@pytest.mark.parametrize(("peer", "address"), [("::ffff:192.0.2.1", b"192.0.2.1"), ("fe80::1%eth0", b"fe80::1")])
def test_a_mapped_or_scoped_address_counts_as_the_plain_one(peer, address):
    origin = Origin.of(peer, b"http", [ip_network("192.0.2.0/24"), ip_network("fe80::/64")])
    head = parse_request(b"GET / HTTP/1.1\r\nX-Forwarded-For: a\r\n\r\n")
    assert b"X-Forwarded-For: a, %b\r\n" % address in replace_forwarded(head, origin, "web")


@pytest.mark.parametrize("text", ["proxy.example", "*", "10.0.0.1/8"])
async def test_a_trusted_proxy_is_an_address_or_a_network(site, text):
    async with site() as it:
        with pytest.raises(ConfigProblems, match="expected addresses or networks"):
            await it.node("g", "global", "eu", gateway={"trusted_proxies": [text]})
