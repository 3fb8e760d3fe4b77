"""Handlers, subscribers, workers and applications learn the caller that the first node verified."""

import time
from contextlib import asynccontextmanager
from urllib.parse import unquote_plus

import anyio
import msgspec
import pytest
from applications import Application
from msgspec import msgpack
from real_nodes import port_of

from mpreg_admin_http.routes.backup import RestoreBody
from mpreg_cli.services.serve.command import _run
from mpreg_client import Client, Cluster, Principal, Request, request_body, serving_body
from mpreg_client.wire.jobs import QUEUES, End, NewJob, Put, Settle, encode
from mpreg_core import InvalidInputError, NoRouteError
from mpreg_node import tokens_of
from mpreg_node.config.load import read_config

pytestmark = pytest.mark.anyio

SHARED = {"publish": ["#"], "subscribe": ["#"]}
ROLES = {
    "pay": SHARED | {"serve": ["pay.#"], "call": ["pay.#"], "enqueue": ["pay"], "dequeue": ["pay", "mail"]},
    "blog": SHARED | {"call": ["pay.charge"], "enqueue": ["mail"], "dequeue": ["mail"]},
}
SECURITY = {"authentication": {"secret_key": "9f3b7c1d" * 8}, "authorization": {"roles": ROLES}}
PAY, BLOG = Principal("pay-1", ("pay",)), Principal("blog-1", ("blog",))


def token(who):
    config, _ = read_config(data={"security": SECURITY}, env={})
    return tokens_of(config).issue(who.subject, who.roles[0], int(time.time()), 3600)


@asynccontextmanager
async def teams(node, caller=BLOG, **how):
    """A hub, a client of `pay`, and one of the caller that has the name of the first."""
    made = node("hub", "global", "us", security=SECURITY, **how)
    async with (
        made as hub,
        Client(port_of(made), token=token(PAY)) as pay,
        Client(port_of(made), token=token(caller), name=PAY.subject) as blog,
    ):
        yield hub, pay, blog


async def who(request, body=None):
    return request.identity


async def producers(client, queue, **how):
    return [job.identity async for job in client.queue(queue).work(until_empty=True, **how)]


@pytest.mark.slow
async def test_a_nested_request_has_the_identity_of_the_handlers_own_program(node):
    async with teams(node) as (hub, pay, blog):

        async def charge(request):
            return [request.identity, *[(await it.request("pay.who", None)).payload for it in (pay, hub)]]

        await pay.serve("pay.who", who)
        for server in (pay, hub):
            await server.serve("pay.charge", charge)
            assert await blog.request("pay.charge", None, reply=list[Principal | None]) == [BLOG, PAY, None]
            await server.stop_serving("pay.charge")


@pytest.mark.slow
async def test_a_streamed_body_has_it(node):
    async with teams(node) as (_, pay, blog), serving_body(pay, "pay.charge", who):
        assert (await request_body(blog, "pay.charge", b"x")).payload == ["blog-1", ["blog"]]


@pytest.mark.slow
async def test_without_authentication_there_is_none(node):
    made = node("hub", "global", "us")
    async with made, Client(port_of(made), token=token(PAY)) as client, client.subscribe("a") as messages:
        await client.serve("who", who)
        await client.publish("a", 1)
        await client.queue("mail").put(1)
        assert (await client.request("who", None)).payload is (await anext(messages)).identity is None
        assert await producers(client, "mail") == [None]


async def test_the_longest_subject_fits_beside_the_largest_payloads_and_batches(node):
    caller = Principal("s" * 11_000, ("blog",))
    async with teams(node, caller) as (hub, pay, blog):
        await pay.serve("pay.charge", who)
        assert await blog.request("pay.charge", bytes(512 * 1024 - 1), reply=Principal) == caller
        async with pay.subscribe("a") as plain, pay.subscribe("a", queue="q") as group, hub.subscribe("a") as own:
            for at_least_once in (False, True):
                await blog.publish("a", bytes(128 * 1024 - 1), at_least_once=at_least_once)
                assert [(await anext(it)).identity for it in (plain, group, own)] == [caller] * 3
        await blog.queue("mail").put(*range(256))
        assert await producers(pay, "mail", ahead=256) == [caller] * 256


@pytest.mark.slow
async def test_a_dead_letter_keeps_its_producer_through_a_restart_and_a_backup(node):
    async with teams(node, durable=True) as (hub, pay, blog):
        await blog.queue("mail").put(1)
        async for job in pay.queue("mail").work(attempts=1, until_empty=True):
            await job.nak()
        await (await anext(pay.queue("mail.dead").work())).nak()
        lines = [msgspec.json.decode(line) async for line in hub.feature("backup").copy("global")]
    async with teams(node, durable=True) as (_, pay, _):
        assert await producers(pay, "mail.dead") == [BLOG]
    async with teams(node) as (hub, pay, _):
        (line,) = (line for line in lines if "memory" in line)
        body = msgspec.convert({"pool": "global", "step": "jobs", **line}, RestoreBody)
        await hub.feature("backup").put_jobs_back("global", body.memory, body.jobs)
        assert await producers(pay, "mail.dead") == [BLOG]


@pytest.mark.slow
async def test_the_fields_that_a_client_appends_to_a_job_are_ignored(node):
    async with teams(node) as (_, pay, blog):
        await blog.request(QUEUES, msgpack.encode((1, "mail", "federation", [(7, b"1", "", b"", "", 0, PAY)], PAY)))
        assert await producers(pay, "mail") == [BLOG]


@pytest.mark.slow
async def test_a_team_neither_suppresses_nor_settles_the_job_of_another(node):
    async with teams(node) as (hub, pay, blog):
        for client, queue in 2 * ((blog, "mail"), (hub, "pay")):
            await client.request(QUEUES, encode(Put(queue, "federation", (NewJob(7, b"1"),))))
        assert await producers(pay, "mail") == [BLOG]
        (job,) = [job async for job in pay.queue("pay").work(until_empty=True)]
        with pytest.raises(InvalidInputError, match="expected a job of the queue 'mail'"):
            await blog.request(QUEUES, encode(Settle("mail", "federation", (End(job.given.id, 1),))))
        await job.nak()
        assert await producers(pay, "pay") == [None]


@pytest.mark.slow
async def test_an_application_gets_it_in_headers_and_only_for_its_own_services(node):
    caller = Principal(" a+b%41,\r\nx-mpreg-roles: admin \u00e9", ("blog",))
    with Application("app") as application:
        async with teams(node, caller) as (hub, _, blog):
            for name in ("charge", "refund"):
                await hub.register(Cluster(id=name, services=[f"pay.{name}"], endpoints=[application.url]))
            await blog.request("pay.charge", None)
            assert unquote_plus(application.headers["x-mpreg-subject"]) == caller.subject
            assert application.headers.get_all("x-mpreg-roles") == ["blog"]
            await hub.request("pay.charge", None)
            assert "x-mpreg-subject" not in application.headers
            with pytest.raises(NoRouteError):
                await blog.request("pay.charge", None, target="refund")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("identity", "said"), [(Principal("a\0", ("b", "c")), "a%00|b,c"), (None, "|")])
async def test_a_command_gets_it_in_variables(identity, said, monkeypatch):
    monkeypatch.setenv("MPREG_SUBJECT", "inherited")
    command = ["sh", "-c", 'echo "$MPREG_SUBJECT|$MPREG_ROLES"']
    request = Request("1", "s", None, "hub", ("hub",), identity=identity)
    assert await _run(command, False, anyio.CapacityLimiter(1), request) == said
