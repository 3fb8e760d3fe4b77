"""The HTTP API with roles that have grants: the table of routes, the model, what a team sees, and reloads."""

import json
import logging
import random
import time
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from urllib.parse import quote

import anyio
import httpx2
import pytest
from browser import browser, is_installed
from free_ports import free_ports
from grant_model import EVERYTHING, allows, draw_name, draw_roles, matches
from msgspec import msgpack, structs
from real_nodes import node as node
from real_nodes import plugins as plugins
from real_nodes import port_of, until

from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY
from mpreg_admin_http.metrics.page import metrics_routes
from mpreg_admin_http.routes.jobs import _sealed, _unsealed
from mpreg_admin_http.routes.table import ROUTES
from mpreg_client import Client
from mpreg_core import Cluster, Event, NoReceiversError
from mpreg_core.contracts import events
from mpreg_node import tokens_of
from mpreg_node.api.access import event_access
from mpreg_node.api.events.ring import MEASUREMENTS

pytestmark = pytest.mark.anyio

ALL = {f"{it.method} {it.path.replace(':path', '')}": it for it in (*ROUTES, *metrics_routes(None))}
CLUSTERS = "/api/registry/clusters"
SEES = ("call", "serve")

NEEDS = {
    "GET /api/routes": SEES,
    "POST /api/consensus/proposals": ("write",),
    "POST /api/consensus/proposals/{id}/votes": ("write",),
    "GET /api/state/{key}/watch": ("read",),
    "GET /api/state/{key}": ("read",),
    "PUT /api/state/{key}": ("write",),
    "DELETE /api/state/{key}": ("write",),
    "GET /api/services/{name}/watch": SEES,
    "GET /api/services/{name}": SEES,
    "GET /api/registry/discover": SEES,
    f"GET {CLUSTERS}/{{id}}": SEES,
    f"POST {CLUSTERS}": ("serve",),
    f"PUT {CLUSTERS}/{{id}}/heartbeat": ("serve",),
    f"PUT {CLUSTERS}/{{id}}/maintenance": ("serve",),
    f"DELETE {CLUSTERS}/{{id}}/maintenance": ("serve",),
    f"DELETE {CLUSTERS}/{{id}}": ("serve",),
    "POST /api/requests": ("call",),
    "POST /api/traces": ("call",),
    "POST /api/messages": ("publish",),
    "GET /api/messages/stream": ("subscribe",),
    **{
        form.format(f"/api/{kind}/{{name}}"): ("lock",)
        for kind in ("locks", "leaders")
        for form in ("POST {}/acquire", "GET {}", "POST {}/renew", "POST {}/release")
    },
    "POST /api/queues/{name}/put": ("enqueue",),
    **{f"POST /api/queues/{{name}}/{verb}": ("dequeue",) for verb in ("fetch", "extend", "nak", "ack", "purge")},
    "GET /api/queues/{name}/jobs": ("dequeue",),
    "POST /api/queues/{name}/requeue": ("dequeue", "enqueue"),
    "POST /api/queues/{name}/bind": ("dequeue", "subscribe"),
    "POST /api/queues/{name}/unbind": ("dequeue",),
    "GET /api/counters/{key}": ("read", "count"),
    "POST /api/counters/{key}": ("count",),
}
"""Route -> the verbs of which it needs one. A vote, a requeue and a bind need both."""

LISTS = (
    "topology", "events", "consensus/proposals", "consensus/proposals/{id}", "state", "services", "services/watch",
    "registry/status", "registry/clusters", "traces", "queues", "locks", "prometheus/services",
)  # fmt: skip
"""Any role may get these, and they name things of teams."""

NAMELESS = ("status", "members", "federation", "federation/events", "consensus/votes", "prometheus/nodes")


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def quick_reloads(monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.GRANTS_CHECK_S", 0.02)
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


def team(name):
    return {verb: [f"{name}.#" if grants == ["#"] else name] for verb, grants in EVERYTHING.items()}


TEAMS = {"blog": team("blog"), "zebra": team("zebra")}


class Door:
    """A node with roles, and its HTTP API."""

    def __init__(self, make, roles, name="hub", tier="global", region="us", above=None):
        self.port, self.metrics = free_ports(2)
        authentication = {"method": "jwt", "secret_key": bytes(range(32)).hex()}

        def build(roles):
            return make(
                name, tier, region, above and above.runner, services=True, read=lambda: self.config,
                security={"authentication": authentication, "authorization": {"roles": roles}},
                network={"listen_port": self.port}, monitoring={"metrics_port": self.metrics},
            )  # fmt: skip

        self.build, self.runner, self.stack = build, build(roles), AsyncExitStack()
        self.tokens = tokens_of(self.runner._config)

    async def __aenter__(self):
        self.node = await self.stack.enter_async_context(self.runner)
        self.http = await self.stack.enter_async_context(httpx2.AsyncClient(trust_env=False, timeout=30))
        await until(self.node.ready)
        return self

    async def __aexit__(self, *_):
        await self.stack.aclose()

    def token(self, role):
        return self.tokens.issue(f"{role}-1", role, int(time.time()), 600)

    async def reload(self, roles):
        self.config = self.build(roles)._config
        await self.node.reload()

    def open(self, role, method, path, body=None, last_id="", **query):
        headers = {"authorization": f"Bearer {self.token(role)}"}
        headers["last-event-id"] = "all" if path == "/api/events" else str(last_id)
        url = f"http://127.0.0.1:{self.metrics if path == '/metrics' else self.port}{path}"
        return self.http.stream(method, url, json=body, params=query, headers=headers)

    async def ask(self, role, method, path, body=None, upto="", **query):
        """Return the status and the text. A stream is read `upto` a text."""
        async with self.open(role, method, path, body, **query) as answer:
            text = ""
            async for part in answer.aiter_text():
                text += part
                if "event-stream" in answer.headers["content-type"] and upto in text:
                    break
            return answer.status_code, text

    async def ok(self, *given, **query):
        status, text = await self.ask(*given, **query)
        assert status < 300, text
        return json.loads(text)

    @asynccontextmanager
    async def stream(self, role, path, **query):
        async with self.open(role, "GET", path, **query) as answer:
            assert answer.status_code == 200
            with anyio.fail_after(20):
                yield (json.loads(it[5:]) async for it in answer.aiter_lines() if it.startswith("data:"))

    async def call(self, role, route, name, upto="", **known):
        """Call a route about `name`, with valid values for its required fields."""
        values = dict.fromkeys(("service", "topic", "pattern", "to", "key", "name"), name) | {
            "id": f"{name}-1", "services": [name], "value": 2, "jobs": [{}], "token": 1, "receipt": "", "vote": True,
            "pool": "global", "reason": "work", "file": "main.js", **known,
        }  # fmt: skip
        values |= {"id": known.get("proposal")} if "proposals/" in route else {}
        values |= {"key": known["counter"]} if "counters" in route and "counter" in known else {}
        query, body = (
            {it.name: values.get(it.name) for it in structs.fields(kind) if it.required}
            for kind in (ALL[route].query, ALL[route].body)
        )
        path = route.split()[1].format(**{k: quote(str(v), safe="").replace(".", "%2E") for k, v in values.items()})
        return await self.ask(role, ALL[route].method, path, body or None, upto, **query)

    async def furnish(self, name):
        """Make one thing of each kind. Return what `call` needs to name them."""

        async def handle(request):
            await self.node.counter(f"{name}.calls").add()

        await self.node.serve(name, handle)
        await self.node.register(Cluster(id=f"{name}-1", services=[name], tags={name: name}))
        endpoints = [f"http://127.0.0.1:{self.port}/{name}"]
        await self.node.register(Cluster(id=f"{name}-2", services=[f"{name}.web"], endpoints=endpoints))
        await self.node.state.put(f"mpreg.failover/{name}.web", {"groups": [{"us": 1}]})
        await self.node.state.put(name, 1)
        await self.node.counter(f"{name}.sum").add()
        await self.node.publish(name, name)
        await self.ask("admin", "POST", "/api/requests", {"service": f"{name}.absent", "timeout": 0.05})
        await self.ok("admin", "POST", f"/api/locks/{name}.held/acquire", {"ttl": 300})
        await self.ok("admin", "POST", f"/api/queues/{name}/put", {"jobs": [{}, {}]})
        (job,) = (await self.ok("admin", "POST", f"/api/queues/{name}/fetch", {"wait": 10}))["jobs"]
        decision = await self.node.propose(f"{name}.decided", 1)
        return {"proposal": decision.id, "receipt": job["receipt"], "counter": f"{name}.sum"}

    async def snapshot(self):
        queues = [
            {field: it for field, it in queue.items() if type(it) is not float}
            for queue in (await self.ok("admin", "GET", "/api/queues"))["queues"]
        ]
        published = [it.number for it in self.node.recent.after(0)[1] if type(it.occurrence.event) is events.Published]
        keys = [(it.key, it.version) for it in self.node.state.iterate("")[0]]
        return keys, self.node.clusters(), queues, published, self.node.status().node.state


def test_each_route_has_a_rule_and_a_test():
    assert [name for name, route in ALL.items() if route.rule is None] == []
    granted = {name for name, route in ALL.items() if route.rule is not BUILT_IN_ONLY and route.role != "none"}
    assert granted == {
        *NEEDS,
        *(f"GET /api/{it}" for it in (*LISTS, *NAMELESS, "backup", "federation/traffic")),
        "GET /openapi.json",
    }


def test_each_event_has_a_rule():
    kinds = {it.__name__ for it in Event.__subclasses__() if it.__module__ == events.__name__}
    shown = {*event_access.ABOUT_NODES, *event_access.ABOUT_INSTANCES, *event_access.BY_NAME}
    for_viewers = {
        "Closed", "ClusterRefused", "Compacted", "CoreFailed", "DecisionSkipped", "FrameDropped", "JournalDamaged",
        "SnapshotInstalled", "StorageFailed", "StrategyFailed", "SubscriberStalled",
    }  # fmt: skip
    assert sorted(kinds) == sorted((*shown, *for_viewers, *(it.__name__ for it in MEASUREMENTS)))


def without(verbs):
    return {verb: grants for verb, grants in EVERYTHING.items() if verb not in verbs}


@pytest.mark.slow
async def test_each_route_needs_its_grant_and_no_other(node):
    roles = {"no-" + "-".join(verbs): without(verbs) for verbs in NEEDS.values()}
    roles |= {verb: {verb: grants} for verb, grants in team("pay").items()}
    roles |= {"all": EVERYTHING, "voter": {"read": ["pay"], "write": ["pay"]}}
    roles |= {"mover": {"dequeue": ["pay.dead"], "enqueue": ["pay"]}}
    roles |= {"binder": {"dequeue": ["pay"], "subscribe": ["pay"]}}
    roles |= {"gaps": without(SEES) | {"call": ["*", "*.*.*.#"]}}
    async with Door(node, roles) as door:
        known = await door.furnish("pay")
        before = await door.snapshot()
        for route in (name for name, it in ALL.items() if it.rule is BUILT_IN_ONLY):
            status, text = await door.call("all", route, "pay", **known)
            assert (status, f"needs the role {ALL[route].role}" in text) == (403, True), route
        for route in ("POST /api/requests", "POST /api/traces"):
            assert (await door.call("all", route, "mpreg.echo"))[0] == 403
        for role in ("no-read", "no-lock", "no-dequeue", "no-call-serve", "gaps"):
            assert (await door.call(role, "GET /api/backup", ""))[0] == 403, role
        assert (await door.call("all", "GET /api/backup", ""))[0] == 200
        for route, verbs in NEEDS.items():
            status, text = await door.call("no-" + "-".join(verbs), route, "pay", **known)
            assert (status, f"grant {verbs[0]}" in text) == (403, True), (route, text)
            assert await door.snapshot() == before, route
        for role, pattern in (("subscribe", "pay"), ("dequeue", "pay"), ("binder", "#")):
            assert (await door.call(role, "POST /api/queues/{name}/bind", "pay", pattern=pattern))[0] == 403
        for role in ("enqueue", "dequeue"):
            assert (await door.call(role, "POST /api/queues/{name}/requeue", "pay"))[0] == 403
        for route, verbs in NEEDS.items():
            name = "pay.new" if route == "POST /api/consensus/proposals" else "pay"
            for role in {"votes": ["voter"], "requeue": ["mover"], "bind": ["binder"]}.get(
                route.rpartition("/")[2], verbs
            ):
                status, text = await door.call(role, route, name, **known)
                assert status < 300 or (route.endswith("votes") and status == 409), (route, text)
                known |= {"token": json.loads(text)["token"]} if route.endswith("acquire") else {}


MODELLED = {
    "POST /api/requests": "call", "GET /api/services/{name}": "discover", "GET /api/registry/discover": "discover",
    f"POST {CLUSTERS}": "serve", "POST /api/messages": "publish", "GET /api/messages/stream": "subscribe",
    "GET /api/state/{key}/watch": "read", "PUT /api/state/{key}": "write", "POST /api/counters/{key}": "count",
    "POST /api/locks/{name}/release": "lock", "POST /api/queues/{name}/put": "enqueue",
    "POST /api/queues/{name}/ack": "dequeue",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
async def test_the_api_agrees_with_the_model(node, seed):
    rng, outcomes, written = random.Random(seed), set(), {}
    roles = draw_roles(rng, 12)
    async with Door(node, roles) as door:
        for number in range(600):
            role, (route, action) = rng.choice([*roles]), rng.choice([*MODELLED.items()])
            name = draw_name(rng, action)
            if not name or (action in ("write", "count") and written.setdefault(name, action) != action):
                continue
            status, text = await door.call(role, route, name, id=f"app-{number}")
            assert (status != 403) == allows(roles[role], action, name), (roles[role], route, name, text)
            outcomes.add((action, status == 403))
        assert len(outcomes) >= 20
        for path, field, name, action in (
            ("state", "entries", "key", "read"), ("services", "services", "name", "discover"),
            ("queues", "queues", "name", "inspect"),
        ):  # fmt: skip
            names = sorted(it[name] for it in (await door.ok("viewer", "GET", f"/api/{path}"))[field])
            for role, grants in roles.items():
                shown = [it[name] for it in (await door.ok(role, "GET", f"/api/{path}"))[field]]
                assert sorted(shown) == [it for it in names if allows(grants, action, it)]


@pytest.mark.slow
async def test_no_response_names_another_team(node):
    async with Door(node, TEAMS) as hub, Door(node, TEAMS, "eu", "regional", "eu", hub) as other:
        await other.node.register(Cluster(id="zebra-far", services=["zebra.far"]))
        await until(lambda: any(it.services for it in hub.node.hubs()))
        theirs = await hub.furnish("zebra")
        await hub.node.register(Cluster(id="shared-1", services=["blog.shared", "zebra.shared"]))
        await hub.node.register(Cluster(id="foreign-1", services=["zebra", "blogs.zebra"]))
        await hub.node.deregister("zebra-1")
        own = await hub.furnish("blog")
        ends = {"GET /api/events": "blog.decided", "GET /api/services/watch": "blog.web"}
        for route in (f"GET /api/{it}" for it in LISTS):
            assert "zebra" in (await hub.call("admin", route, "zebra", "zebra", **theirs))[1], route
            assert "blog" in (await hub.call("blog", route, "blog", "blog", **own))[1], route
        theirs["counter"], theirs["receipt"] = "other", ""
        for route in ALL:
            for name, known in (("blog", own), *((it, theirs) for it in ("shared", "foreign", "foreign-1", "zebr"))):
                assert "zebra" not in (await hub.call("blog", route, name, ends.get(route, ""), **known))[1], route
        for query in ({"tag": "zebr"}, {"name": "blog.zebr"}, {"name": "shared-1"}):
            assert "zebra" not in (await hub.ask("blog", "GET", "/api/services", **query))[1]
        await until(lambda: other.node._core.directory.holders("shared-1"))
        assert "zebra" not in json.dumps(await other.ok("blog", "GET", f"{CLUSTERS}/shared-1"))
        async with hub.stream("blog", "/api/state/mpreg.failover/watch", prefix=True) as changes:
            assert (await anext(changes))["key"] == "mpreg.failover/blog.web"
            for name in ("zebra", "blog"):
                await hub.node.state.delete(f"mpreg.failover/{name}.web")
            assert (await anext(changes))["key"] == "mpreg.failover/blog.web"
        async with hub.stream("zebra", "/api/events") as happenings:
            while (await anext(happenings))["event"].get("change") != "deregistered":
                pass


@pytest.mark.slow
async def test_pages_are_full_and_their_cursors_are_visible(node, monkeypatch):
    monkeypatch.setattr("mpreg_node.api.access.visibility.SERVICES_LISTED", 2)
    async with Door(node, {"some": dict.fromkeys(("call", "read"), tuple("dhil"))}) as door:
        for name in "abcdefghijklmno":
            await door.node.register(Cluster(id=f"{name}-1", services=[name]))
            await door.node.state.put(name, 1)
        for path, field, name in (("services", "services", "name"), ("state", "entries", "key")):
            pages = [await door.ok("some", "GET", f"/api/{path}", limit=2, after=after) for after in ("", "h")]
            assert [("".join(it[name] for it in page[field]), page["next"]) for page in pages] == [
                ("dh", "h"),
                ("il", None),
            ]


@pytest.mark.slow
async def test_a_registration_belongs_to_its_team_at_every_node(node):
    async with (
        Door(node, TEAMS) as top,
        Door(node, TEAMS, "eu", "regional", "eu", top) as region,
        Door(node, TEAMS, "local", "local", "eu", region) as local,
        Door(node, TEAMS, "leaf", "cluster", "eu", local) as leaf,
    ):
        doors = (top, region, local, leaf)

        async def answers(door, status, *call):
            with anyio.fail_after(20):
                while (await door.ask(*call))[0] != status:
                    await anyio.sleep(0.02)

        for door, name, more in ((top, "up", {}), (leaf, "down", {}), (leaf, "owned", {"owner": "leaf"})):
            path = f"{CLUSTERS}/{name}"
            await door.ok("zebra", "POST", CLUSTERS, {"id": name, "services": [f"zebra.{name}"], **more})
            await door.ok("zebra", "PUT", f"{path}/heartbeat")
            await top.node.register(Cluster(id=f"mask-{name}", services=[name]))  # a lookup by name finds only this
            for each in doors:
                await answers(each, 403, "blog", "PUT", f"{path}/heartbeat")
                assert (await each.ask("blog", "DELETE", path))[0] == 403
            await top.node.deregister(f"mask-{name}")
            for each in doors:
                await answers(each, 200, "zebra", "PUT", f"{path}/heartbeat")
                for taken in (name, f"zebra.{name}", "zebra.later"):
                    assert (await each.ask("blog", "POST", CLUSTERS, {"id": taken, "services": ["blog"]}))[0] == 403
        await top.node.register(Cluster(id="mail-1", services=["mail"]))
        await answers(region, 200, "viewer", "GET", "/api/services/mail")
        assert (await leaf.ask("blog", "POST", CLUSTERS, {"id": "mail", "services": ["blog"]}))[0] == 403
        await local.ok("zebra", "POST", CLUSTERS, {"id": "lost", "services": ["zebra.lost"], "ttl": 0.01})
        await until(lambda: top.node.registrations._with_lost("lost"))
        for each in doors:
            assert (await each.ask("blog", "DELETE", f"{CLUSTERS}/lost"))[0] == 403
            assert (await each.ask("zebra", "PUT", f"{CLUSTERS}/lost/heartbeat"))[0] == 404
        await top.ok("zebra", "DELETE", f"{CLUSTERS}/lost")


@pytest.mark.slow
async def test_what_concerns_a_node_needs_an_operator(node):
    async with Door(node, {"all": EVERYTHING}) as door:
        app = {"id": "app", "services": ["web"]}
        for more in (
            {"services": ["mpreg-node"]}, {"check": "command:true"},
            {"checks": [{"id": "c", "address": "command:true"}]},
            {"id": "hub", "node": "hub"}, {"tags": {"consul.node": "hub"}},
        ):  # fmt: skip
            status, text = await door.ask("all", "POST", CLUSTERS, app | more)
            assert (status, "needs the role operator" in text) == (403, True), more
        for role in ("operator", "all"):
            await door.ok(role, "POST", CLUSTERS, app | {"tags": {"consul.id": "kept"}})


@pytest.mark.slow
async def test_a_client_named_like_an_application_does_not_lock_its_team_out(node):
    async def handle(request):
        return None

    async with Door(node, TEAMS) as door:
        await door.ok("zebra", "POST", CLUSTERS, {"id": "app", "services": ["zebra"]})
        async with Client(port_of(door.runner), token=door.token("operator"), name="app") as client:
            await client.serve("blog", handle)
            await door.ok("zebra", "PUT", f"{CLUSTERS}/app/heartbeat")


@pytest.mark.slow
async def test_a_receipt_settles_no_job_of_another_queue(node):
    async with Door(node, TEAMS) as door:
        receipt, before = (await door.furnish("zebra"))["receipt"], await door.snapshot()
        for text in (receipt, _sealed(msgpack.encode(structs.replace(_unsealed(receipt), queue="blog")))):
            await door.ask("blog", "POST", "/api/queues/blog/ack", {"receipt": text})
        assert await door.snapshot() == before
        await door.ok("zebra", "POST", "/api/queues/zebra/ack", {"receipt": receipt})
        assert await door.snapshot() != before


@pytest.mark.slow
async def test_handlers_subscribers_and_workers_know_the_caller(node):
    async def handle(request):
        seen.append({"subject": request.identity.subject, "roles": list(request.identity.roles)})

    seen = []
    async with Door(node, TEAMS) as door, door.stream("blog", "/api/messages/stream", pattern="#") as messages:
        await door.node.serve("blog", handle)
        for route in ("requests", "traces", "messages", "queues/{name}/put"):
            await door.call("blog", f"POST /api/{route}", "blog")
        seen.append((await anext(messages))["identity"])
        seen.append((await door.ok("admin", "POST", "/api/queues/blog/fetch", {"wait": 10}))["jobs"][0]["identity"])
    assert seen == [{"subject": "blog-1", "roles": ["blog"]}] * 4


@pytest.mark.slow
async def test_a_subscription_gets_its_granted_topics_once_and_follows_a_reload(node):
    topics = ("c.c", "a.b", "c.b", "a.c", "c.a", "a")
    async with (
        Door(node, {"blog": {"subscribe": ["a.#"]}}) as door,
        door.stream("blog", "/api/messages/stream", pattern="#") as messages,
    ):
        assert (await door.ask("blog", "GET", "/api/messages/stream", pattern="#", queue="q"))[0] == 403
        for grants, new, hidden in ((["a.#", "*.b"], "z.b", "c.c"), (["c.*"], "c.z", "a.b")):
            await door.reload({"blog": {"subscribe": grants}})
            await door.node.publish(new, 0, at_least_once=True)  # waits for its receiver
            with pytest.raises(NoReceiversError):
                await door.node.publish(hidden, 0, at_least_once=True, timeout=0.05)
            async with door.node.subscribe("#"):
                for topic in topics:
                    await door.node.publish(topic, 0)
            wanted = [new, *(it for it in topics if any(matches(grant, it) for grant in grants))]
            assert [(await anext(messages))["topic"] for _ in wanted] == wanted


@pytest.mark.slow_except_first
@pytest.mark.parametrize("roles", [{"blog": team("other")}, {"other": team("other")}], ids=["narrowed", "removed"])
async def test_a_reload_ends_idle_streams_and_long_polls(node, roles):
    async def wait(path):
        polls.append((await door.ask("blog", "POST", path, {"wait": 20}))[0])

    polls = []
    async with Door(node, TEAMS) as door, AsyncExitStack() as stack:
        await door.ok("admin", "POST", "/api/locks/blog/acquire", {"ttl": 300})
        paths = (("state/blog/watch", {}), ("services/blog/watch", {}), ("messages/stream", {"pattern": "blog.#"}))
        streams = [await stack.enter_async_context(door.stream("blog", f"/api/{it}", **query)) for it, query in paths]
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait, "/api/queues/blog/fetch")
            tasks.start_soon(wait, "/api/locks/blog/acquire")
            locks, queues = door.node.feature("locks"), door.node.feature("queues")
            while not (await queues.all() and (await locks.all())[0].waiting):
                await anyio.sleep(0.01)
            await door.reload(roles)
        assert polls == [403, 403]
        for stream in streams:
            assert [it async for it in stream][-1]["error"]["code"] == "forbidden"


@pytest.mark.slow
async def test_a_stream_that_misses_something_between_two_checks_of_its_grant_ends(node, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.GRANTS_CHECK_S", 60)
    paths = (("state/blog/watch", {}), ("state/blog/watch", {"prefix": True}), ("messages/stream", {"pattern": "blog"}))
    async with Door(node, TEAMS) as door, AsyncExitStack() as stack:
        streams = [await stack.enter_async_context(door.stream("blog", f"/api/{it}", **query)) for it, query in paths]
        await door.reload({"blog": team("other")})
        await door.node.state.put("blog", 1)
        await door.node.publish("blog", 1)
        for stream in streams:
            assert [it async for it in stream][-1]["error"]["code"] == "forbidden"


@pytest.mark.slow
async def test_a_prefix_stream_lists_again_if_it_may_read_more(node):
    async with Door(node, {"blog": {"read": ["blog/a"]}}) as door:
        for key in ("blog/b", "blog/a"):
            await door.node.state.put(key, 1)
        async with door.stream("blog", "/api/state/blog/watch", prefix=True) as changes:
            revision = (await anext(changes))["revision"]
            await door.reload({"blog": {"read": ["blog"]}})
            assert [(await anext(changes)).get("key") for _ in range(3)] == [None, "blog/a", "blog/b"]
        _, text = await door.ask("blog", "GET", "/api/state/blog/watch", upto="blog/b", prefix=True, since=revision)
        assert "event: compacted" in text


@pytest.mark.slow
async def test_a_prefix_stream_resumes_after_a_change_of_another_role_and_outlives_a_lost_part_without_keys(node):
    blog = {"read": ["blog/a", "blog/b"]}
    async with Door(node, {"blog": blog, "other": team("x")}) as door:
        since = (await door.node.state.put("blog/a", 0)).revision
        for value in (1, 2):
            await door.node.state.put("blog/a", value)
        await door.reload({"blog": blog, "other": team("y")})
        async with door.stream("blog", "/api/state/blog/watch", prefix=True, since=since) as changes:
            assert [(await anext(changes)).get("value") for _ in range(2)] == [1, 2]
            await door.reload({"blog": {"read": ["blog/a"]}})
            assert [(await anext(changes)).get("value") for _ in range(2)] == [None, 2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "query", "left"),
    [("blog", {"prefix": True}, ["blog/a"]), ("blog", {"prefix": True}, ["other"]), ("blog/b", {}, ["blog/a"])],
)
async def test_a_watch_that_resumes_after_it_has_lost_keys_is_refused(node, path, query, left):
    async with Door(node, {"blog": {"read": ["blog"]}}) as door:
        for key in ("blog/a", "blog/b"):
            last = (await door.node.state.put(key, 1)).revision
        ask = partial(door.ask, "blog", "GET", f"/api/state/{path}/watch", **query)
        assert (await ask(upto=f"id: {last}"))[0] == 200
        await door.reload({"blog": {"read": left}})
        for _ in range(2):
            status, text = await ask(last_id=last)
            assert (status, "forbidden" in text) == (403, True)


@pytest.mark.slow
async def test_a_watch_that_began_after_a_loss_of_keys_resumes(node):
    async with Door(node, {"blog": {"read": ["blog"]}}) as door:
        for key in ("blog/b", "blog/a"):
            last = (await door.node.state.put(key, 1)).revision
        ask = partial(door.ask, "blog", "GET", "/api/state/blog/watch", upto="blog/a", prefix=True)
        await ask()
        await door.reload({"blog": {"read": ["blog/a"]}})
        await ask()
        status, text = await ask(last_id=last)
        assert (status, "forbidden" in text, "blog/b" in text) == (200, False, False)


async def test_a_role_that_is_not_enforced_does_what_an_operator_does(node):
    async with Door(node, {"blog": team("blog") | {"enforce": False}}) as door:
        known = await door.furnish("zebra")
        for route in (f"GET /api/{it}" for it in LISTS):
            assert "zebra" in (await door.call("blog", route, "zebra", "zebra", **known))[1], route
        for route in (*NEEDS, "GET /metrics", "POST /admin/drain"):
            assert ((await door.call("blog", route, "zebra", **known))[0] == 403) == ("admin" in route), route


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(), reason="needs chromium and chromedriver")
async def test_the_dashboard_shows_a_team_its_own_things(node):
    def look():
        with browser() as page:
            page.open(f"http://127.0.0.1:{door.port}/")
            page.wait("!document.getElementById('login').hidden")
            page.run("token.value = arguments[0]; login.requestSubmit()", door.token("blog"))
            for section in ("services", "store", "proposals", "feed"):
                page.wait(f"document.getElementById('{section}').textContent.includes('blog')")
            return page.text("body")

    async with Door(node, TEAMS) as door:
        for name in TEAMS:
            await door.furnish(name)
        text = await anyio.to_thread.run_sync(look)
    assert "Problems are hidden from your role" in text
    assert "zebra" not in text


@pytest.mark.slow
async def test_the_traffic_has_only_the_services_of_a_role(node):
    async def echo(request):
        return None

    async with Door(node, TEAMS) as door:
        for name in ("blog", "zebra"):
            await door.node.serve(name, echo)
            await door.node.request(name, None)
        path = "/api/federation/traffic"
        while "zebra" not in (await door.ask("admin", "GET", path))[1]:
            await anyio.sleep(0.2)
        _, text = await door.ask("blog", "GET", path)
        assert "zebra" not in text
        assert json.loads(text)["total"]["requests"] == 1
        assert [(await door.ask("blog", "GET", path, service=it))[0] for it in ("blog", "zebra")] == [200, 403]


@pytest.mark.slow
async def test_a_priority_above_0_needs_more_than_the_grant_to_call(node):
    async def which(request):
        return f"priority {request.priority}"

    async with Door(node, {"plain": {"call": ["pay"]}}) as door:
        await door.node.serve("pay", which)
        for role, priority, expected in (("plain", 1, 403), ("plain", -1, 200), ("operator", 3, 200)):
            for path in ("/api/traces", "/api/requests"):
                status, text = await door.ask(role, "POST", path, {"service": "pay", "priority": priority})
                assert status == expected
            assert status == 403 or f"priority {priority}" in text
