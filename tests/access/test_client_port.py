"""The client port: each message and each internal service has a rule, and a reload reaches open connections."""

import json
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random

import anyio
import pytest
from grant_model import EVERYTHING, VERBS, allows, draw_name, draw_pattern, draw_roles, matches, topics_of

import mpreg_client as mp
from mpreg_client.wire import jobs
from mpreg_client.wire import services as calls
from mpreg_client.wire.frames import FROM_CLIENT, ClientHello, FindShortcut, Offer, Subscribe
from mpreg_core import ForbiddenError, InvalidInputError, MpregError
from mpreg_node import Node, tokens_of
from mpreg_node.api.access.key_access import PrefixView
from mpreg_node.config.load import read_config
from mpreg_node.features.clients.access import RULES

pytestmark = pytest.mark.anyio

JWT = {"method": "jwt", "secret_key": "5f1c9a7e" * 8}
PORTS = dict.fromkeys(("listen_port", "gossip_port", "membership_port", "consensus_port", "routing_port"), 0)


class Hub:
    def __init__(self, audit_file, clients):
        self.audit_file, self.clients = audit_file, clients
        self.authentication = JWT

    def config(self, roles, **authorization):
        data = {
            "node": {"id": "hub", "hub_tier": "global", "region": "us"},
            "network": {"listen_host": "127.0.0.1", **PORTS},
            "monitoring": {"metrics_port": 0},
            "plugins": {"options": {"admin-http": {"audit_file": str(self.audit_file)}}},
            "security": {
                "authentication": self.authentication,
                "authorization": {"roles": roles, **authorization},
            },
        }
        config, problems = read_config(data=data, env={})
        assert not problems
        return config

    def reload(self, roles, **authorization):
        self.embedded.change(self.config(roles, **authorization))

    async def client(self, role):
        token = tokens_of(self.config({})).issue("somebody", role, int(time.time()), 600)
        return await self.clients.enter_async_context(mp.Client(str(self.embedded.endpoints["routing"]), token=token))

    def audit(self, *fields):
        lines = map(json.loads, self.audit_file.read_text().splitlines())
        return [tuple(line.get(field) for field in fields) for line in lines]

    async def snapshot(self):
        core = self.embedded.driver.core
        queues = [(it.name, it.waiting, it.working, it.workers) for it in await self.node.feature("queues").all()]
        registered = [(it.id, it.services, it.status, it.tags, it.load) for it in self.node.clusters()]
        subscribed = [it.subscribed for it in core.clients.sessions.values() if it.subscribed]
        return self.node.state.list(""), queues, registered, repr(core.registry.served), subscribed


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def running(tmp_path):
    @asynccontextmanager
    async def start(roles, **authorization):
        hub = Hub(tmp_path / "audit.log", AsyncExitStack())
        hub.embedded = Node(hub.config(roles, **authorization), services=True)
        with anyio.fail_after(100):
            async with hub.embedded as hub.node, hub.clients:
                yield hub

    return start


async def until(holds):
    while not holds():
        await anyio.sleep(0.01)


async def echo(request):
    return request.payload


async def entered(context):
    async with context:
        pass


def clusters(verb, **more):
    return lambda client, name: client.request(calls.CLUSTERS, {"verb": verb, "id": "app", **more})


def queues(make):
    return lambda client, name: client.request(jobs.service_of(make(name)), jobs.encode(make(name)))


def internal(service, **more):
    return lambda client, name: client.request(service, {"key": name, **more})


def find_shortcut(client, name):
    return client._done(lambda number: FindShortcut(number, name), 1, again=False)  # an offer has no number


END = jobs.End(jobs.JobId(0, 0, 0), 1)

CELLS = [
    ("ClientRequest", "call", lambda client, name: client.request(name, None, timeout=0.05, target="hub")),
    ("FindShortcut", "call", find_shortcut),
    ("Offer", "serve", lambda client, name: client.serve(name, echo)),
    ("Publish", "publish", lambda client, name: client.publish(name, None)),
    ("Subscribe", "subscribe", lambda client, name: entered(client.subscribe(name))),
    ("Subscribe", "join", lambda client, name: entered(client.subscribe(name, queue="group"))),
    (calls.GET, "read_counter", lambda client, name: client.state.get(name, scope="region")),
    (calls.WATCH, "read", internal(calls.WATCH)),
    (calls.PUT, "write", lambda client, name: client.state.put(name, 2)),
    (calls.PUT, "count", lambda client, name: client.counter(name, scope="pool").add()),
    (calls.DELETE, "write", lambda client, name: client.state.delete(name)),
    (calls.PROPOSE, "write", lambda client, name: client.propose(name, 3)),
    (calls.RENEW, "write", internal(calls.RENEW, index=1)),
    (calls.TAKE, "lock", lambda client, name: entered(client.lock(name, timeout=5))),
    (calls.TAKE, "lock", lambda client, name: entered(client.semaphore(name, 2, timeout=5))),
    (calls.TAKE, "lock", lambda client, name: client.barrier(name, 1).wait(5)),
    (calls.QUEUES, "enqueue", lambda client, name: client.queue(name).put(1)),
    (calls.QUEUES, "dequeue", queues(lambda name: jobs.Settle(name, "federation", (END,)))),
    (calls.WORK, "dequeue", queues(lambda name: jobs.Take(name, "federation", 1, 1000, 3, 0))),
    (calls.DISCOVER, "discover", lambda client, name: client.discover(name)),
    (calls.CATALOG, "discover", lambda client, name: client.catalog(name)),
]
"""The message or service, the action that it needs for a name, and a call."""

OF_APPLICATION = [
    (calls.CLUSTERS, "serve", lambda client, name: client.register(mp.Cluster(id="app", services=[name], load=0.2))),
    (calls.CLUSTERS, "serve", clusters("heartbeat", load=0.5)),
    (calls.CLUSTERS, "serve", clusters("set_tags", tags={"a": "b"})),
    (calls.CLUSTERS, "serve", clusters("maintenance", reason="repair")),
    (calls.CLUSTERS, "serve", clusters("deregister")),
    (calls.PUT, "serve", lambda client, name: client.state.put(f"mpreg.policy/{name}", {"fail_open": True})),
]
FILTERED = {calls.LIST, calls.EVENTS}
FOR_ANY_ROLE = {calls.CATALOG_PART, calls.DROPPED, calls.ECHO, calls.MEMBERS}
VERBS_OF = {"join": ["subscribe"], "discover": ["call", "serve"], "read_counter": ["read", "count"]}


async def is_allowed(call):
    """None if the name is invalid, or the answer late."""
    try:
        await call
    except ForbiddenError:
        return False
    except InvalidInputError, mp.RequestTimeoutError:
        return None
    except MpregError:
        pass
    return True


@pytest.mark.slow
async def test_each_message_and_service_has_a_rule_and_a_cell(running):
    assert RULES.keys() == set(FROM_CLIENT) - {ClientHello}
    messages = {kind.__name__ for kind, rule in RULES.items() if rule is not None}
    assert {it[0] for it in CELLS + OF_APPLICATION} | FILTERED | FOR_ANY_ROLE == messages | calls.BY_GRANTS
    async with running({"all": EVERYTHING}) as hub:
        assert hub.embedded._internal.rules.keys() == calls.BY_GRANTS
        client, others = await hub.client("all"), hub.embedded.driver.handlers._by_name.keys() - calls.BY_GRANTS
        assert len(others) > 15
        for service in others:
            assert await is_allowed(client.request(service, {})) is False, service
        for service in calls.BY_GRANTS:
            assert await is_allowed(client.request(service, {}, target="other-node")) is False, service
        for verb in ("lend", "return", "admit"):
            assert await is_allowed(clusters(verb, cluster={"id": "app", "services": ["a"]})(client, "")) is False


@pytest.mark.slow
async def test_without_its_grant_each_operation_is_refused_and_changes_nothing(running):
    handled = []

    async def note(request):
        handled.append(request)

    async with running({"team": {}}) as hub:
        await hub.node.serve("pay", note)
        await hub.node.register(mp.Cluster(id="app", services=["pay"]))
        await hub.node.state.put("pay", 1)
        await hub.node.queue("pay").put(1)
        client = await hub.client("team")
        cells = [(door, VERBS_OF.get(action, [action]), call) for door, action, call in OF_APPLICATION + CELLS]
        before = await hub.snapshot()
        async with hub.node.subscribe("pay") as messages:
            for door, verbs, call in cells:
                hub.reload({"team": EVERYTHING | dict.fromkeys(verbs, ("blog",))})
                with pytest.raises(ForbiddenError, match=f"grant .*{verbs[0]}"):
                    await call(client, "pay")
                assert (await hub.snapshot(), handled) == (before, []), door
            await hub.node.publish("pay", "last")
            assert (await anext(messages)).payload == "last"
        for door, verbs, call in cells:
            hub.reload({"team": {verbs[0]: ["pay"]}})
            assert await is_allowed(call(client, "pay")) is not False, door


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_the_client_port_agrees_with_the_model(running, seed):
    rng, outcomes = Random(seed), []
    cells = [it for it in CELLS if it[2] is not find_shortcut]
    async with running({"team0": {}}) as hub:
        client = await hub.client("team0")
        for _ in range(12):
            role = draw_roles(rng, 1)["team0"]
            hub.reload({"team0": role})
            for door, action, call in cells * 2:
                name = draw_name(rng, action) or "x"
                outcomes.append(await is_allowed(call(client, name)))
                assert outcomes[-1] in (None, allows(role, action, name)), (door, action, name, role)
            keys = [it.key for it in hub.node.state.list("")[0] if allows(role, "read", it.key)]
            assert [it.key for it in await client.state.list("")] == keys
    assert min(outcomes.count(True), outcomes.count(False)) > 50


@pytest.mark.slow
async def test_a_wildcard_subscription_follows_each_reload(running):
    rng = Random(0)
    async with running({"team": {"subscribe": ["end"]}}) as hub, (await hub.client("team")).subscribe("#") as messages:
        for _ in range(20):
            grants = [draw_pattern(rng) for _ in range(3)]
            hub.reload({"team": {"subscribe": [*grants, "end"]}})
            topics, got = topics_of("#", grants), []
            for topic in (*topics, "end"):
                await hub.node.publish(topic, None)
            while (topic := (await anext(messages)).topic) != "end":
                got.append(topic)
            assert got == [topic for topic in topics if any(matches(grant, topic) for grant in grants)]


@pytest.mark.slow
async def test_a_wildcard_takes_no_message_of_another_team(running):
    async with running({"blog": {"subscribe": ["blog.#"]}}) as hub, (await hub.client("blog")).subscribe("#"):
        sent = await hub.node.publish("pay.done", 1, at_least_once=True, allow_no_receivers=True)
        assert sent.receivers == 0


@pytest.mark.slow_except_first
async def test_lists_watches_and_events_name_nothing_of_another_team(running):
    async with running({"blog": {verb: ["blog"] for verb in VERBS}}) as hub:
        client = await hub.client("blog")
        await hub.node.state.put("a-secret", "x" * 210_000)  # a whole page
        await hub.node.state.put("blog/first", 1)
        watch = client.state.watch_prefix("")
        assert (await anext(watch)).key == "blog/first"
        last = (await client.request(calls.EVENTS, {})).payload["last"]
        for name in ("secret", "blog"):
            await hub.node.state.put(name, 1)
            await hub.node.queue(name).put(1)
            await hub.node.register(mp.Cluster(id=f"{name}-1", services=[name]))
        assert (await anext(watch)).key == "blog"
        look = await queues(lambda _: jobs.Look("federation"))(client, "")
        events = await client.request(calls.EVENTS, {"last": last})
        for shown in (await client.state.list(""), await client.catalog(), look, events):
            assert "blog" in repr(shown)
            assert "secret" not in repr(shown)


@pytest.mark.slow
async def test_count_and_write_do_not_stand_for_each_other(running):
    roles = {"counts": {"count": [""]}, "writes": {"write": [""]}, "reads_too": {"write": [""], "read": [""]}}
    async with running(roles) as hub:
        counts, writes, reads_too = [await hub.client(role) for role in roles]
        await hub.node.state.put("plain", "hidden", policy="first_write_wins")
        assert [await counts.counter("hits").get(), await counts.counter("hits").add()] == [0, 1]
        for call in (
            counts.state.get("plain"), counts.state.delete("plain"), counts.counter("plain").add(),
            writes.state.put("hits", 5), writes.state.delete("hits"), writes.propose("hits", 5),
            reads_too.state.put("hits", 5), reads_too.counter("new").add(),
        ):  # fmt: skip
            assert await is_allowed(call) is False
        with suppress(mp.ConflictError):
            assert (await writes.state.put("plain", "mine")).value == "mine"


@pytest.mark.slow
async def test_streamed_bodies_need_only_the_grants_of_their_service(running):
    async def size(request, body):
        return [request.identity.roles, sum([len(part) async for part in body])]

    async with running({"pay": {"serve": ["pay.scan"]}, "blog": {"call": ["pay.scan"], "serve": ["blog.#"]}}) as hub:
        pay, blog = await hub.client("pay"), await hub.client("blog")
        async with mp.serving_body(pay, "pay.scan", size):
            assert (await mp.request_body(blog, "pay.scan", bytes(600_000))).payload == [["blog"], 600_000]
            for service in list(hub.embedded.driver.core.registry.served):
                assert await is_allowed(blog.serve(service, echo)) is False


@pytest.mark.slow_except_first
async def test_a_reload_suspends_a_service_and_resumes_it(running, caplog):
    granted = {"pay": {"serve": ["pay"], "call": ["pay"]}}
    async with running(granted) as hub:
        client, served = await hub.client("pay"), hub.embedded.driver.core.registry.served
        await client.serve("pay", echo)
        await client.request("pay", 1)
        hub.reload({"pay": {}})
        assert "pay" not in served
        assert await is_allowed(client.request("pay", 1)) is False
        assert "has suspended a service" in caplog.text
        hub.reload(granted)
        assert (await client.request("pay", 2)).payload == 2
        await client.stop_serving("pay")
        await until(lambda: len(hub.audit()) == 6)
        assert hub.audit("method", "services", "needed") == [
            ("serve", ["pay"], None), ("refuse", None, 'the grant serve: ["pay"]'), ("suspend", ["pay"], None),
            ("refuse", None, 'the grant call: ["pay"]'), ("serve", ["pay"], None), ("withdraw", ["pay"], None),
        ]  # fmt: skip
        assert set(hub.audit("who", "role", "door")) == {("somebody", "pay", "client")}


@pytest.mark.slow
@pytest.mark.parametrize(("kept", "code"), [("serve", "forbidden"), ("call", "unavailable")])
async def test_a_reload_ends_a_stream_that_has_lost_its_grant(running, kept, code):
    async def idle(request):
        yield 1
        await anyio.sleep_forever()

    async with running({"pay": {"serve": ["pay"], "call": ["pay"]}}) as hub:
        client = await hub.client("pay")
        await client.serve("pay", idle)
        async with client.stream("pay", None) as items:
            await anext(items)
            hub.reload({"pay": {kept: ["pay"]}})
            with pytest.raises(MpregError) as caught:
                await anext(items)
        assert caught.value.code == code


@pytest.mark.slow
async def test_what_a_client_restores_after_a_failover_needs_its_grant(running):
    async with running({"blog": {}}) as hub:
        client, before = await hub.client("blog"), await hub.snapshot()
        for message in (Offer(0, "pay"), Subscribe(0, "pay", again=True), Subscribe(0, "pay", queue="group")):
            client._attached.put(message)
        await client.members()
        assert await hub.snapshot() == before


@pytest.mark.slow
async def test_a_reload_ends_long_polls_that_lost_their_grant(running):
    async def refused(call):
        assert await is_allowed(call) is False

    async with running({"team": EVERYTHING}) as hub, hub.node.lock("held"):
        client = await hub.client("team")
        await hub.node.state.put("key", 1)
        watch = client.state.watch("key")
        await anext(watch)
        async with anyio.create_task_group() as tasks:
            take = queues(lambda name: jobs.Take(name, "federation", 1, 1000, 3, 60_000))
            for call in (anext(watch), entered(client.lock("held")), take(client, "jobs")):
                tasks.start_soon(refused, call)
            await until(lambda: len(hub.embedded._internal._polls) == 3)
            hub.reload({"team": {}})
        await hub.clients.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("left", [[], ["pay/a"]], ids=["all", "a part"])
@pytest.mark.parametrize("granted", [{"read": ["pay/"]}, {"read": ["pay/a", "pay/b"]}], ids=["whole", "parts"])
async def test_a_prefix_watch_ends_if_it_loses_a_grant(running, granted, left):
    async def refused():
        with pytest.raises(ForbiddenError, match="needs the grant read"):
            await anext(watch)

    async with running({"team": granted}) as hub:
        await hub.node.state.put("pay/b", 1)
        watch = (await hub.client("team")).state.watch_prefix("pay/")
        await anext(watch)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(refused)
            await until(lambda: hub.embedded._internal._polls)
            hub.reload({"team": {"read": left}})
        await hub.node.state.delete("pay/b")
        hub.reload({"team": granted})
        assert (await anext(watch)).entry is None


@pytest.mark.slow
async def test_a_prefix_watch_catches_up_with_new_grants_and_outlives_the_loss_of_others(running):
    async with running({"team": {"read": ["pay/a", "blog/"]}}) as hub:
        for key in ("pay/a", "pay/b"):
            await hub.node.state.put(key, 1)
        watch = (await hub.client("team")).state.watch_prefix("pay/")
        assert (await anext(watch)).key == "pay/a"
        hub.reload({"team": {"read": ["pay/"]}})
        assert (await anext(watch)).key == "pay/b"
        await hub.node.state.put("pay/a", 2)
        assert (await anext(watch)).value == 2


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["pay/", ""])
async def test_a_prefix_watch_has_no_gap_if_other_grants_change(running, prefix):
    async with running({"team": {"read": ["pay/a"]}, "other": {"read": ["x"]}}) as hub:
        await hub.node.state.put("pay/a", 0)
        watch = (await hub.client("team")).state.watch_prefix(prefix)
        await anext(watch)
        for value in (1, 2):
            await hub.node.state.put("pay/a", value)
        hub.reload({"team": {"read": ["pay/a", "pay/a/b"], "write": ["pay/"]}, "other": {"read": ["y"]}})
        assert ([(await anext(watch)).value for _ in range(2)], watch.gaps) == ([1, 2], 0)


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 500], ids=["few grants", "many grants"])
async def test_a_prefix_watch_outlives_a_lost_part_only_if_that_has_no_keys(running, count):
    read = [f"pay/{number:06}/" for number in range(count)]
    async with running({"team": {"read": read}}) as hub:
        for key in (read[0], read[1], "pay/hidden"):
            await hub.node.state.put(key, 1)
        watch = (await hub.client("team")).state.watch_prefix("pay/")
        assert [(await anext(watch)).key for _ in range(2)] == read[:2]
        hub.reload({"team": {"read": read[1:]}})
        await hub.node.state.delete(read[0])
        change = await anext(watch)
        assert (change.key, change.entry) == (read[0], None)
        hub.reload({"team": {"read": read[2:]}})
        with pytest.raises(ForbiddenError, match=read[1]):
            await anext(watch)


@pytest.mark.slow
@pytest.mark.parametrize("parts", [("pay/a", "pay/h"), ("pay/a", "pay/x"), None], ids=["keys", "no keys", "omitted"])
async def test_a_view_that_the_hub_does_not_remember_tells_nothing_about_single_hidden_keys(running, parts):
    async with running({"team": {"read": ["pay/a"]}}) as hub:
        await hub.node.state.put("pay/a", 1)
        watch = (await hub.client("team")).state.watch_prefix("pay/")
        await anext(watch)
        await hub.node.state.put("pay/hidden", 1)
        watch._next.life = f"{hub.node.keys.watchers.life}#{PrefixView(parts).encode()}"
        with pytest.raises(ForbiddenError, match="reading 'pay/' needs"):
            await anext(watch)
        await hub.node.state.delete("pay/hidden")
        await hub.node.state.put("pay/a", 2)
        assert (await anext(watch)).value == 2


@pytest.mark.slow
async def test_a_binding_needs_its_queue_and_all_of_its_pattern(running):
    async with running({"team": {"dequeue": ["pay"], "subscribe": ["orders.*"], "write": [""]}}) as hub:
        client = await hub.client("team")
        for refused, needed in (
            (lambda: client.queue("pay").bind("orders.#"), "grant subscribe"),
            (lambda: client.queue("blog").bind("orders.*"), "grant dequeue"),
            (lambda: client.queue("blog").unbind("orders.*"), "grant dequeue"),
            (lambda: client.state.put("mpreg.bindings/0", 1), "role operator"),
            (lambda: client.request("mpreg.queues.spread", b""), "spread"),
        ):
            with pytest.raises(ForbiddenError, match=needed):
                await refused()
        await client.queue("pay").bind("orders.*")


@pytest.mark.slow
async def test_a_prefix_watch_gets_back_a_key_of_mpreg_that_was_hidden(running):
    granted, key = {"team": {"call": ["pay"]}}, "mpreg.failover/pay"
    async with running(granted) as hub:
        await hub.node.state.put(key, {"groups": [{"us": 1}]})
        watch = (await hub.client("team")).state.watch_prefix("mpreg.failover/")
        for roles in (granted, {"team": {}}, granted):
            hub.reload(roles)
            change = await anext(watch)
            assert (change.key, change.entry is not None) == (key, roles is granted)


@pytest.mark.slow_except_first
async def test_a_reload_changes_the_built_in_role_of_a_connection_and_closes_one_without_any(running):
    async with running({}, operator_roles=["blog"]) as hub:
        client = await hub.client("blog")
        await client.state.put("pay/limit", 1)
        hub.reload({"blog": {"write": ["blog/"]}})
        assert [await is_allowed(client.state.put(key, 2)) for key in ("pay/limit", "blog/title")] == [False, True]
        hub.reload({})
        assert not hub.embedded.driver.core.clients.sessions


@pytest.mark.slow
@pytest.mark.parametrize("is_for_all", [True, False])
async def test_without_enforcement_a_refusal_is_only_reported(running, caplog, is_for_all):
    roles = {"blog": {} if is_for_all else {"enforce": False}, "pay": {"enforce": True} if is_for_all else {}}
    async with running(roles, enforce=not is_for_all) as hub:
        for role in ("blog", "pay", "viewer"):
            assert await is_allowed((await hub.client(role)).state.put("key", 1)) == (role == "blog")
        await until(lambda: len(hub.audit()) == 3)
        assert hub.audit("role", "enforced") == [("blog", False), ("pay", True), ("viewer", True)]
        assert hub.node.counters()["mpreg_access_refused_total", (("door", "client"), ("enforced", "false"))] == 1
        assert (
            """would refuse 'somebody' (blog) at client: writing 'key' needs the grant write: ["key"]""" in caplog.text
        )


@pytest.mark.slow
async def test_each_list_that_would_be_filtered_is_counted(running):
    async with running({"blog": {}}, enforce=False) as hub:
        await hub.node.state.put("pay/limit", 1)
        client = await hub.client("blog")
        for _ in range(3):
            assert len(await client.state.list("")) == 1
        assert hub.node.counters()["mpreg_access_refused_total", (("door", "client"), ("enforced", "false"))] == 3


@pytest.mark.slow
async def test_write_alone_does_not_show_the_holder_of_a_key(running):
    async with running({"blog": {"write": [""]}}) as hub:
        assert await is_allowed((await hub.client("blog")).state.take("key", 1, ttl=5, wait=0)) is False


@pytest.mark.slow
@pytest.mark.parametrize("before", [None, JWT | {"secret_key": "0b7d3e91" * 8}], ids=["anonymous", "stolen secret"])
async def test_new_authentication_ends_a_session_that_it_would_refuse(running, before):
    async with running({}) as hub:
        hub.authentication = before
        hub.reload({})
        anonymous = mp.Client(str(hub.embedded.endpoints["routing"]))
        client = await (hub.client("admin") if before else hub.clients.enter_async_context(anonymous))
        await client.serve("pay", echo)
        hub.authentication = JWT
        hub.reload({})
        with anyio.fail_after(20):
            await until(lambda: not hub.embedded.driver.core.clients.sessions)


@pytest.mark.slow
async def test_new_authentication_fails_no_request_of_a_valid_token(running):
    async with running({}) as hub:
        client, sessions = await hub.client("operator"), hub.embedded.driver.core.clients.sessions
        await client.serve("pay", echo)
        (first,) = sessions
        hub.authentication = JWT | {"token_expiry": 60}
        hub.reload({})
        while first in sessions:
            assert (await client.request("pay", 1)).payload == 1
        assert (await client.request("pay", 2)).payload == 2
