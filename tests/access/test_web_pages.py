"""All listeners have one rule for web pages: their own and the listed ones may call, and no other."""

import httpx2
import pytest
from gateway_sites import site
from real_nodes import node, plugins

from mpreg_core import ConfigError

__all__ = ["node", "plugins", "site"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

SHOP, OTHER = "https://shop.example", "https://evil.example"
CALLS = {
    "http": ("PUT", "/api/state/k", {}),
    "consul": ("PUT", "/v1/agent/service/register", {}),
    "gateway": ("POST", "/orders", {"host": "web.service.mpreg"}),
}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize("listener", CALLS)
async def test_only_a_listed_page_of_another_site_may_call_and_read(site, listener):
    options = {"admin-http": {"allowed_origins": ["https://Shop.example:443/"]}, "consul": {"port": 0}}
    async with site("own", options=options) as it, httpx2.AsyncClient(trust_env=False) as client:
        method, path, own = CALLS[listener]

        async def send(method, **headers):
            headers = own | {name.replace("_", "-"): value for name, value in headers.items()}
            body = {"value": 1} if listener == "http" else {"Name": "blog"}
            return await client.request(method, f"http://{it.hub.served[listener]}{path}", headers=headers, json=body)

        for sent in ({"origin": OTHER}, {"origin": "null"}, {"origin": OTHER, "sec_fetch_site": "cross-site"}):
            for each in (method, "GET", "OPTIONS"):
                refused = await send(each, **sent, access_control_request_method=method)
                assert (refused.status_code, refused.headers.get("access-control-allow-origin")) == (403, None)
        assert (await send("GET", sec_fetch_site="cross-site", sec_fetch_mode="no-cors")).status_code == 403
        frame = await send("GET", sec_fetch_site="cross-site", sec_fetch_mode="navigate", sec_fetch_dest="iframe")
        assert frame.status_code == 403
        asked = await send("OPTIONS", origin=SHOP, access_control_request_method=method)
        assert (asked.status_code, asked.headers["access-control-allow-methods"]) == (204, method)
        assert it.app.requests == []

        allowed = await send(method, origin=SHOP, sec_fetch_site="cross-site")
        assert (allowed.status_code, allowed.headers["access-control-allow-origin"]) == (200, SHOP)
        assert (await send(method)).status_code == 200


async def test_a_node_with_public_names_needs_authentication_or_a_proxy_that_has_it(site):
    public = {"allowed_hosts": ["ops.example"]}
    async with site() as it:
        with pytest.raises(ConfigError, match="every client of the proxy would be an administrator"):
            await it.node("a", "global", "eu", gateway={}, options={"admin-http": public})
        await it.node("b", "global", "eu", gateway={}, options={"admin-http": public | {"proxy_authenticates": True}})
