"""Each door follows a reload of secrets and revocations, and a plugin's authentication method."""

import sys
import threading
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import anyio
import api_keys
import httpx2
import pytest
import yaml
from gateway_sites import site
from msgspec import Struct
from msgspec.structs import replace
from node_roles import token
from real_nodes import node, plugins, port_of, until

from mpreg_client import Client
from mpreg_core import (
    AuthenticationSpec,
    ConfigError,
    Identity,
    MpregError,
    UnauthenticatedError,
    UnavailableError,
    hookimpl,
    limits,
)
from mpreg_node.access.pending import VerificationPendingError
from mpreg_node.config.load import read_config
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.security.methods import authenticator_of

__all__ = ["node", "plugins", "site"]

pytestmark = pytest.mark.anyio

OLD, NEW = "9f3b7c1d" * 4, "4e8a2b6f" * 4
ADMITTED, REFUSED = [200, 200, 200, 200, "ok"], [401, 401, 403, 401, "unauthenticated"]


@pytest.fixture
def anyio_backend():
    return "asyncio"


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    tries: int = 1


def providing(made, **how):
    spec = AuthenticationSpec(name="mine", summary="Mine.", options=Options, create=lambda *_: made)
    return load_plugins(extra=[("mine", SimpleNamespace(mpreg_authentication_methods=hookimpl(lambda: [spec])))], **how)


def configured(**authentication):
    return read_config(data={"security": {"authentication": authentication}}, env={})


def built(made, **settings):
    return authenticator_of(configured(**{"method": "mine"} | settings)[0], providing(made, entry_points=()))


@pytest.fixture
def method():
    """A token is `NAME.ROLE`. The token `hang` blocks."""

    def identify(token, wall_ms):
        if token.startswith("hang"):
            end.wait()
        if "." not in token:
            raise UnauthenticatedError(f"unknown: {token}")
        name, role = token.split(".")
        return Identity(name, "none", claimed=(role,))

    end = threading.Event()
    yield SimpleNamespace(identify=identify, is_revoked=lambda *_: False)
    end.set()


class Doors:
    def __init__(self, site, http):
        self.site, self.hub, self.http = site, site.hub, http

    def get(self, port, path, token, **headers):
        headers["authorization"] = f"Bearer {token}"
        return self.http.get(f"http://{self.hub.served[port]}{path}", headers=headers)

    async def outcomes(self, token):
        paths = {"http": "/api/members", "metrics": "/metrics", "consul": "/v1/catalog/services"}
        found = [(await self.get(port, path, token)).status_code for port, path in paths.items()]
        found.append((await self.get("gateway", "/", token, host="web.service.mpreg")).status_code)
        try:
            async with Client(port_of(self.hub), token=token):
                return [*found, "ok"]
        except MpregError as error:
            return [*found, error.code]

    def change(self, **keys):
        config = self.hub.api.plan.config
        settings = replace(config.security.authentication, **keys)
        self.hub.change(replace(config, security=replace(config.security, authentication=settings)))

    async def hold(self, token):
        """Open a lasting call at each door. Return the names of those that are still open."""
        headers, sessions = {"authorization": f"Bearer {token}"}, self.hub.driver.core.itself.clients.sessions

        async def events(started):
            async with self.http.stream("GET", f"http://{self.hub.served['http']}/api/events", headers=headers) as it:
                assert it.status_code == 200
                started()
                await it.aread()

        async def query(started):
            before = blocked()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self.get, "consul", f"/v1/catalog/service/none?index={2**62}", token)
                await until(lambda: blocked() > before)
                started()

        def blocked():
            return self.hub.api.counters()["mpreg_consul_blocking_queries", ()]

        async def response(started):
            async with await anyio.connect_tcp("127.0.0.1", self.site.port) as stream:
                fields = f"X-Endless: 1\r\nAuthorization: Bearer {token}"
                await stream.send(f"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n{fields}\r\n\r\n".encode())
                assert b" 200 " in await stream.receive()
                started()
                with suppress(anyio.BrokenResourceError):
                    async for _ in stream:
                        pass

        async def session(started):
            before = {*sessions}
            async with Client(port_of(self.hub), token=token):
                (source,) = sessions.keys() - before
                started()
                await until(lambda: source not in sessions, 60)

        async def run(call, task_status):
            held.add(call.__name__)
            await call(task_status.started)
            held.remove(call.__name__)

        held = set()
        for call in (events, query, response, session):
            await self.tasks.start(run, call)
        return held


@pytest.fixture
def doors(site):
    async def handle(peer, request):
        await peer.finish(request)
        if request.values("x-endless"):
            await peer.send(b"HTTP/1.1 200 X\r\n\r\nfirst")
            await anyio.sleep_forever()
        await peer.send(b"HTTP/1.1 200 X\r\nContent-Length: 0\r\n\r\n")

    @asynccontextmanager
    async def make(plugins=None, **authentication):
        security = {"authentication": authentication, "authorization": {"roles": {"blog": {"call": ["blog.#"]}}}}
        async with (
            site("own", options={"consul": {"port": 0}}, security=security, plugins=plugins) as it,
            httpx2.AsyncClient(trust_env=False, timeout=50) as http,
        ):
            it.app.handle = handle
            made = Doors(it, http)
            async with anyio.create_task_group() as made.tasks:
                yield made
                made.tasks.cancel_scope.cancel()

    return make


@pytest.mark.slow
async def test_a_rotation_and_a_revocation_end_only_the_callers_that_they_concern(doors):
    async with doors(secret_key=OLD) as it:
        old = token(it.hub, "admin")
        of_old = await it.hold(old)
        it.change(secret_key=NEW, previous_secret_keys=(OLD,))
        new, eve = token(it.hub, "admin"), token(it.hub, "admin", "agent #3")
        of_new, of_eve = await it.hold(new), await it.hold(eve)
        it.change(revoked=("sub agent #3",))
        await until(lambda: not of_eve)
        assert (len(of_old), await it.outcomes(old), await it.outcomes(eve)) == (4, ADMITTED, REFUSED)
        it.change(previous_secret_keys=())
        await until(lambda: not of_old)
        assert (len(of_new), await it.outcomes(new), await it.outcomes(old)) == (4, ADMITTED, REFUSED)


def test_previous_secrets_and_revocations_are_checked_and_secrets_hidden():
    for wrong in ({"previous_secret_keys": ["short"]}, {"revoked": ["ann"]}, {"revoked": ["sub "]}):
        (problem,) = configured(secret_key=NEW, **wrong)[1]
        assert problem.path == f"security.authentication.{next(iter(wrong))}[0]"
    assert OLD not in repr(configured(secret_key=NEW, previous_secret_keys=[OLD], options={"pin": OLD})[0])


@pytest.mark.slow
async def test_a_plugins_identities_have_grants_and_can_be_revoked_at_each_door(doors, method):
    async with doors(providing(method), method="mine") as it:
        assert (await it.outcomes("ann.admin"), await it.outcomes("guess")) == (ADMITTED, REFUSED)
        assert await it.outcomes("ann.unknown") == [403, 403, 403, 403, "forbidden"]
        assert (await it.outcomes("ann.blog"))[3:] == [403, "ok"]
        async with Client(port_of(it.hub), token="new.admin") as client:
            await client.state.put("k", 1)
        ann, *others = [await it.hold(f"{name}.admin") for name in ("ann", "listed", "gone", "raises")]
        it.change(revoked=("sub listed",))
        method.is_revoked = lambda who, _: {"ann": False, "listed": False, "gone": True}[who.subject]
        await until(lambda: not any(others), 20)
        assert (len(ann), await it.outcomes("listed.admin"), await it.outcomes("gone.admin")) == (4, REFUSED, REFUSED)
        method.is_revoked = lambda *_: False
        while await it.outcomes("raises.admin") != ADMITTED:  # a failure is cached, too
            await anyio.sleep(0.1)


@pytest.mark.slow
async def test_a_method_that_blocks_admits_nobody_and_delays_no_other_caller(doors, method):
    async with doors(providing(method), method="mine") as it:
        assert await it.outcomes("hang") == [503, 503, 503, 503, "unavailable"]
        assert await it.outcomes("ann.admin") == ADMITTED
        assert "no result within 2 s" in it.hub.api.health().checks["tokens"].details["reasons"][0]


@pytest.mark.slow
async def test_a_client_returns_when_a_failed_method_works_again(doors, method):
    async with doors(providing(method), method="mine") as it, Client(port_of(it.hub), token="ann.admin") as client:
        sessions = it.hub.driver.core.itself.clients.sessions
        method.is_revoked = lambda *_: None
        await until(lambda: not sessions)
        method.is_revoked = lambda *_: False
        await until(lambda: sessions, 30)
        assert (await client.state.put("k", 1)).value == 1


@pytest.mark.slow
async def test_a_stream_does_not_blame_its_token_for_a_failed_method(doors, method):
    async with doors(providing(method), method="mine") as it:
        url, headers = f"http://{it.hub.served['http']}/api/events", {"authorization": "Bearer ann.admin"}
        async with it.http.stream("GET", url, headers=headers) as stream:
            method.is_revoked = lambda *_: None
            assert b"mine cannot verify the token; retry" in await stream.aread()


@pytest.mark.slow
async def test_the_example_of_the_manual_works(doors):
    page = (Path(__file__).parents[2] / "docs/reference/authentication.md").read_text()
    (block,) = (each for each in page.split("```") if "method: api-keys" in each)
    settings = yaml.safe_load(block.removeprefix("text"))["security"]["authentication"]
    async with doors(load_plugins(extra=[("api-keys", api_keys)]), **settings) as it:
        assert (await it.outcomes("secret"), await it.outcomes("guess")) == (ADMITTED, REFUSED)
        held = await it.hold("secret")
        it.change(options={"owners": {"0" * 64: ["billing", "operator"]}})
        await until(lambda: not held, 20)


async def identified(authenticator, token):
    while True:
        with suppress(VerificationPendingError):
            return authenticator.identify(token, 1000)
        await anyio.sleep(0.001)


NONSENSE = (None, True, Identity("", "admin"), Identity("a", "root"), Identity("a", "admin", is_node=True))


@pytest.mark.parametrize("identify", [int, sys.exit, *(partial(lambda it, _: it, it) for it in NONSENSE)])
async def test_a_method_that_raises_or_returns_nonsense_admits_nobody(method, identify, caplog):
    method.identify = lambda token, _: identify(token)
    authenticator = built(method)
    with pytest.raises(UnavailableError):
        await identified(authenticator, OLD)
    (problem,) = authenticator.problems(0)
    assert OLD not in problem + caplog.text


async def test_an_expired_identity_is_refused_and_no_refusal_shows_the_token(method):
    with pytest.raises(UnauthenticatedError, match=r"unknown: \*\*\*"):
        await identified(built(method), OLD)
    method.identify = lambda *_: Identity("ann", "admin", 999)
    with pytest.raises(UnauthenticatedError, match="expired"):
        await identified(built(method), OLD)


def test_tokens_beyond_the_limit_are_refused_at_once(method, monkeypatch):
    monkeypatch.setattr(limits, "AUTHENTICATION_THREADS_MAX", 1)
    monkeypatch.setattr(limits, "AUTHENTICATIONS_WAITING_MAX", 2)
    authenticator = built(method)
    for number in range(4):
        with pytest.raises(UnavailableError):
            authenticator.identify(f"hang-{number}", 0)
    assert "2 tokens wait" in authenticator.problems(0)[0]


@pytest.mark.parametrize(
    ("settings", "words"),
    [({}, "got NoneType"), ({"method": "jwtt"}, "did you mean 'jwt'"), ({"options": {"tries": "x"}}, "options.tries")],
)
def test_a_method_that_cannot_be_built_prevents_the_start(settings, words):
    with pytest.raises(ConfigError, match=words):
        built(None, **settings)


def test_the_built_in_methods_need_no_plugin_and_ignore_case():
    assert built(None, method="None") is None
    assert "admin" in built(None, method="JWT", secret_key=OLD).names
