"""A team gets no address and no model that the service of another role has."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import httpx2
import pytest
from http_peers import Application, response
from node_roles import security, token
from real_nodes import node, plugins, port_of, until

from mpreg_client import Client
from mpreg_core import Cluster, ForbiddenError, HealthCheck, NotFoundError
from mpreg_core.api.models import models_in, with_models
from mpreg_core.names import Endpoint
from mpreg_node.access.allowed_claims import Limits
from mpreg_node.access.claims import Site, address_of, keys_of

__all__ = ["node", "plugins"]

pytestmark = pytest.mark.anyio

ROLES = {
    "pay": {"serve": ["pay.#"]},
    "blog": {"serve": ["blog.#"]},
    "shop": {"serve": ["shop"], "addresses": ["10.0.5.0/24"], "models": ["shop-*"]},
}
PAY = "http://127.0.0.1:9000/pay"
TAKEN = "belongs to a service of another role"


@pytest.fixture
def anyio_backend():
    return "asyncio"


def app(service, endpoint="", model="", **more):
    tags = with_models({}, filter(None, [model]))
    return Cluster(id=f"{service}-1", services=[service], endpoints=[endpoint] if endpoint else [], tags=tags, **more)


@pytest.fixture
def teams(node):
    """Two hubs. `pay` and `operator` are clients of the upper one, and the other teams of the lower one."""

    @asynccontextmanager
    async def opened():
        sections = {"security": security(ROLES), "monitoring": {"metrics_port": 0}}
        async with AsyncExitStack() as stack:
            top = node("g", "global", "eu", **sections)
            top.api = await stack.enter_async_context(top)
            hub = node("r", "regional", "eu", top, services=True, options={"consul": {"port": 0}}, **sections)
            hub.api = await stack.enter_async_context(hub)
            await until(hub.api.ready)
            it = SimpleNamespace(top=top, hub=hub)
            for role, at in {"pay": top, "operator": top, "blog": hub, "shop": hub}.items():
                setattr(it, role, await stack.enter_async_context(Client(port_of(at), token=token(at, role))))
            yield it

    return opened


async def until_listed(hub, service):
    with anyio.fail_after(10):
        while True:
            with suppress(NotFoundError):
                if await hub.api.discover(service):
                    return
            await anyio.sleep(0.02)


@pytest.mark.slow
async def test_an_address_or_a_model_of_another_role_is_refused_at_each_door(teams):
    async with teams() as it, httpx2.AsyncClient(trust_env=False) as http:
        await it.pay.register(app("pay", PAY, "llama", check="http://127.0.0.1:9010/"))
        await until_listed(it.hub, "pay")
        for wrong in (
            app("blog", "http://localhost:9000/other"),
            app("blog", "https://[::ffff:127.0.0.1]:9000"),
            app("blog", "http://127.0.0.1:9001", check="http://127.0.0.1:9000/secrets"),
            app("blog", "http://127.0.0.1:9010"),
            app("blog", "http://127.0.0.1:9001", "llama"),
            app("blog", "http://127.0.0.1:9001", "llama:latest"),
        ):
            with pytest.raises(ForbiddenError, match=TAKEN):
                await it.blog.register(wrong)
        node, by_operator = {"Node": "n", "Address": "127.0.0.1"}, {"x-consul-token": token(it.hub, "operator")}
        await http.put(f"http://{it.hub.served['consul']}/v1/catalog/register", json=node, headers=by_operator)
        http.headers["authorization"] = f"Bearer {token(it.hub, 'blog')}"
        for method, url, body in (
            ("POST", "{http}/api/registry/clusters", {"id": "blog-1", "services": ["blog"], "endpoints": [PAY]}),
            ("PUT", "{consul}/v1/agent/service/register", {"Name": "blog", "Address": "127.0.0.1", "Port": 9000}),
            (
                "PUT",
                "{consul}/v1/catalog/register",
                {**node, "Service": {"Service": "blog", "Port": 9000}},
            ),
        ):
            refused = await http.request(method, "http://" + url.format(**it.hub.served), json=body)
            assert (refused.status_code, TAKEN in refused.text) == (403, True), url
        await until(
            lambda: any("role blog" in (text := str(each)) and "role pay" in text for each in it.hub.api.findings()), 30
        )

        await it.blog.register(app("blog", "http://127.0.0.1:9001", "mistral"))
        await it.blog.register(app("blog.feed", "http://127.0.0.1:9001/feed", "mistral"))
        await it.pay.deregister("pay-1")
        await it.blog.register(app("blog.shop", PAY, "llama"))


@pytest.mark.slow
async def test_a_model_server_cannot_list_the_model_of_another_role(teams):
    async def lists(peer, request):
        await peer.send(response(200, b'{"data": [{"id": "llama"}, {"id": "own"}]}'))

    async with teams() as it, anyio.create_task_group() as tasks:
        await it.pay.register(app("pay", PAY, "llama"))
        await until_listed(it.hub, "pay")
        server = await tasks.start(Application("models").run)
        server.handle = lists
        check = HealthCheck(id="models", address=server.url.replace("http", "mpreg-openai") + "/v1", interval=1)
        await it.blog.register(app("blog", server.url, checks=[check]))
        await until(lambda: models_in(it.hub.api.clusters()[0].tags))
        assert models_in(it.hub.api.clusters()[0].tags) == ["own"]
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_all_addresses_of_the_hubs_machine_count_as_one(teams, monkeypatch):
    monkeypatch.setattr("mpreg_node.api.access.claim_index.source_towards", lambda host: "192.0.2.7")
    async with teams() as it:
        await it.pay.register(app("pay", "http://192.0.2.7:9000/"))
        await until_listed(it.hub, "pay")
        with pytest.raises(ForbiddenError, match=TAKEN):
            await it.blog.register(app("blog", PAY))
        await it.blog.register(app("blog", "http://192.0.2.8:9000/"))


@pytest.mark.slow
async def test_a_teams_check_follows_no_redirect_to_another_address(teams):
    async def redirects(peer, request):
        await peer.send(response(307, fields=f"Location: {pay.url}/refund\r\n"))

    async with teams() as it, anyio.create_task_group() as tasks:
        pay, blog = [await tasks.start(Application(name).run) for name in ("pay", "blog")]
        blog.handle = redirects
        await it.blog.register(app("blog", blog.url, checks=[HealthCheck(id="c", address=blog.url, interval=1)]))
        await until(lambda: "expected no redirect" in it.hub.api.clusters()[0].checks[0].output)
        assert pay.connections == 0
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_an_operators_registration_displaces_a_teams(teams):
    async with teams() as it:
        await it.blog.register(app("blog", PAY))
        await it.blog.register(app("blog.chat", "http://127.0.0.1:9001", "llama"))
        await it.operator.register(app("pay", PAY, "llama"))
        await until(lambda: [(each.id, each.tags) for each in it.hub.api.clusters()] == [("blog.chat-1", {})])


@pytest.mark.slow
async def test_a_role_stays_within_its_addresses_and_models(teams):
    async with teams() as it:
        for wrong, key in ((app("shop", "http://10.0.6.1"), "addresses"), (app("shop", model="llama"), "models")):
            with pytest.raises(ForbiddenError, match=f"is not among the {key} of the role shop"):
                await it.shop.register(wrong)
        await it.shop.register(app("shop", "http://10.0.5.1", "shop-7b"))


@pytest.mark.parametrize(
    ("pattern", "inside", "outside"),
    [
        ("10.0.5.0/24", "10.0.5.7:1", "10.0.6.7:1"),
        ("127.0.0.1:9000", "127.0.0.1:9000", "127.0.0.1:9001"),
        ("[fd00::/8]:80", "[fd00::1]:80", "[fe00::1]:80"),
        ("*.Blog.internal", "a.b.blog.internal:80", "a.blog.internal.example:80"),
        ("0.0.0.0/0", "10.0.0.1:80", "name.example:80"),
    ],
)
def test_a_pattern_of_addresses(pattern, inside, outside):
    assert [Limits([pattern]).allows(address_of(f"http://{it}")) for it in (inside, outside)] == [True, False]


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        (("10.0.0.5", "eu", "10.0.0.1"), ("10.0.0.5", "eu", "10.0.0.2"), True),
        (("10.0.0.5", "eu", "10.0.0.1"), ("10.0.0.5", "us", "10.1.0.1"), False),
        (("8.8.8.8", "eu", "10.0.0.1"), ("8.8.8.8", "us", "10.1.0.1"), True),
        (("127.0.0.1", "eu", "10.0.0.1"), ("127.0.0.1", "eu", "10.0.0.2"), False),
        (("localhost", "eu", "10.0.0.1"), ("10.0.0.1", "eu", "10.0.0.2"), True),
        (("alias.example", "eu", "10.0.0.1"), ("10.0.0.5", "eu", "10.0.0.2"), True),
    ],
)
def test_two_addresses_collide_if_they_may_lead_to_one_server(one, other, is_same):
    ours, theirs = (keys_of(Endpoint(host, 80), Site(*site), lambda _: ["10.0.0.5"]) for host, *site in (one, other))
    assert bool(ours & theirs) == is_same
