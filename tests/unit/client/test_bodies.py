"""Bodies in parts: whole, in order, and no faster than the handler takes them."""

import hashlib
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from contextvars import ContextVar
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import until

from mpreg_client import Client, reply_body, request_body, serving_body
from mpreg_client.bodies import server as body_server
from mpreg_client.bodies.parts import PART_BYTES, WINDOW_BYTES
from mpreg_client.bodies.requests import run_handler
from mpreg_client.connection import link
from mpreg_client.parts.messages import Resume
from mpreg_client.runtime.call_path import CallPath, Opening
from mpreg_core.errors import (
    ConflictError,
    HandlerError,
    InvalidInputError,
    MpregError,
    NoRouteError,
    OverloadedError,
    PayloadTooLargeError,
    RequestTimeoutError,
)
from mpreg_core.names import PARTS
from mpreg_node import registry_status, topology
from mpreg_node.features.requests.routing import hold_policy
from mpreg_node.runtime import outbox

pytestmark = pytest.mark.anyio

AHEAD = WINDOW_BYTES // PART_BYTES
BIG = bytes(range(256)) * (PART_BYTES // 256) * (AHEAD + 2)  # more parts than are under way at once


async def digest(request, body):
    hashed, parts = hashlib.sha256(), 0
    async for part in body:
        hashed.update(part)
        parts += 1
    return {"digest": hashed.hexdigest(), "parts": parts, "name": request.payload, "from": request.caller}


@asynccontextmanager
async def hub_and_client(node):
    async with AsyncExitStack() as stack:
        hub = await stack.enter_async_context(node("hub", "local", "us"))
        client = await stack.enter_async_context(Client(hub.status().node.routing, name="asker"))
        yield hub, client


@pytest.fixture(params=["a node serves", "a client serves"])
async def client(request, node):
    """A client that asks; `digest` is served by a node or by another client."""
    async with (
        hub_and_client(node) as (hub, asker),
        Client(hub.status().node.routing) as other,
        serving_body(hub if request.param == "a node serves" else other, "digest", digest),
    ):
        yield asker


@pytest.mark.slow
@pytest.mark.parametrize("body", [[BIG], [BIG[:10], b"", BIG[10:]], [], [b"x"] * 50])
async def test_a_body_arrives_whole_and_in_order(client, body):
    reply = await request_body(client, "digest", body, "name")
    whole = b"".join(body)
    assert reply.payload["digest"] == hashlib.sha256(whole).hexdigest()
    assert reply.payload["name"] == "name"
    assert reply.served_by == "hub"
    assert 0 < reply.seconds < 60


@pytest.mark.slow
async def test_the_sender_waits_for_the_handler(node):
    taken, made = [0], [0]
    go_on = anyio.Event()

    async def slow(request, body):
        async for _ in body:
            taken[0] += 1
            if taken[0] == 2:
                await go_on.wait()
        return taken[0]

    async def source():
        for _ in range(40):
            made[0] += 1
            yield b"x" * PART_BYTES

    async with (
        hub_and_client(node) as (hub, asker),
        serving_body(hub, "slow", slow),
        anyio.create_task_group() as tasks,
    ):
        replies = []

        async def ask():
            replies.append(await request_body(asker, "slow", source()))

        tasks.start_soon(ask)
        with anyio.fail_after(10):
            while taken[0] < 2:
                await anyio.sleep(0.01)
        await anyio.wait_all_tasks_blocked()
        assert made[0] <= 2 + 2 * AHEAD + 1
        go_on.set()
        with anyio.fail_after(10):
            while not replies:
                await anyio.sleep(0.01)
    assert replies[0].payload == 40


@pytest.mark.slow
@pytest.mark.parametrize("error", [ValueError("no such thing"), SystemExit("no such thing")])
async def test_what_the_handler_raises_comes_to_the_caller_at_once(node, error):
    async def fails(request, body):
        async for _ in body:
            raise error

    async def endless():
        while True:
            yield b"x" * PART_BYTES

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "fails", fails):
        with pytest.raises(HandlerError, match=f"{type(error).__name__}: no such thing"), anyio.fail_after(10):
            await request_body(asker, "fails", endless())


@pytest.mark.slow
async def test_more_bodies_than_a_connection_has_room_for_all_arrive(copier, monkeypatch):
    monkeypatch.setattr(link, "OUTBOX_BYTES_MAX", 3 * PART_BYTES)
    monkeypatch.setattr(outbox, "OUTBOX_BYTES_MAX", 3 * PART_BYTES)
    whole, arrived = BIG[: 4 * PART_BYTES], []

    async def ask():
        arrived.append(await fetched(copier, "copy", 1, [whole]) == whole)

    async with anyio.create_task_group() as tasks:
        for _ in range(4):
            tasks.start_soon(ask)
    assert arrived == [True] * 4


@pytest.mark.slow
async def test_a_handler_that_says_that_it_is_full_is_asked_once(node):
    async def is_full(request, body):
        raise OverloadedError("come back later")

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "full", is_full):
        with pytest.raises(OverloadedError, match="come back later"), anyio.fail_after(10):
            await request_body(asker, "full", [b"x"])


@pytest.mark.slow
async def test_a_handler_may_answer_before_the_end(node):
    async def first(request, body):
        async for part in body:
            return len(part)

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "first", first):
        assert (await request_body(asker, "first", [b"abc"] * 100)).payload == 3


@pytest.mark.slow
async def test_a_body_over_the_limit_is_refused(node, monkeypatch):
    monkeypatch.setattr(body_server, "BODY_BYTES_MAX", 1_000_000)
    async with hub_and_client(node) as (hub, asker), serving_body(hub, "digest", digest):
        with pytest.raises(PayloadTooLargeError, match="at most 1000000 bytes") as caught:
            await request_body(asker, "digest", [BIG])
        assert not caught.value.definite, "the handler had begun"


@pytest.mark.slow
async def test_a_body_that_stops_is_given_up(node, monkeypatch):
    monkeypatch.setattr(body_server, "IDLE_S", 0.1)
    given_up = anyio.Event()

    async def waits(request, body):
        try:
            async for _ in body:
                pass
        except RequestTimeoutError:
            given_up.set()
            raise

    async def stuck():
        yield b"x"
        await anyio.sleep_forever()

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "waits", waits):
        with anyio.fail_after(5):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(request_body, asker, "waits", stuck())
                await given_up.wait()
                tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_caller_that_is_cancelled_or_fails_ends_the_handler(node):
    ended = []

    async def waits(request, body):
        try:
            async for _ in body:
                pass
        except anyio.get_cancelled_exc_class():
            ended.append(request.payload)
            raise

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "waits", waits):
        with anyio.CancelScope() as scope:

            async def cancelled():
                yield b"x"
                scope.cancel()
                yield b"y"

            await request_body(asker, "waits", cancelled(), "cancelled")

        async def fails():
            yield b"x"
            raise ValueError("out of paper")

        with pytest.raises(ValueError, match="out of paper"):
            await request_body(asker, "waits", fails(), "failed")
        with anyio.fail_after(5):
            while ended != ["cancelled", "failed"]:
                await anyio.sleep(0.01)


@pytest.mark.slow
async def test_its_handler_is_told_of_a_body_over_the_limit(node, monkeypatch):
    monkeypatch.setattr(body_server, "BODY_BYTES_MAX", 1_000_000)
    told = anyio.Event()

    async def waits(request, body):
        try:
            async for _ in body:
                pass
        except PayloadTooLargeError:
            told.set()
            raise

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "waits", waits):
        with pytest.raises(PayloadTooLargeError):
            await request_body(asker, "waits", [BIG])
        with anyio.fail_after(5):
            await told.wait()


@pytest.mark.slow
@pytest.mark.parametrize("by", ["node", "client"])
async def test_after_its_context_the_service_is_offered_no_longer(node, by, monkeypatch):
    monkeypatch.setattr(hold_policy, "GONE_NS", 0)  # or a request waits for a second: the service may come back
    async with hub_and_client(node) as (hub, asker), Client(hub.status().node.routing) as other:
        async with serving_body(hub if by == "node" else other, "digest", digest):
            assert (await request_body(asker, "digest", [b"x"])).payload["parts"] == 1
        with pytest.raises(NoRouteError), anyio.fail_after(5):
            await request_body(asker, "digest", [b"x"])


@pytest.mark.slow
@pytest.mark.parametrize("fails", [False, True])
async def test_after_its_context_nothing_of_it_is_served(node, fails):
    async with hub_and_client(node) as (_, asker):
        with suppress(KeyError):
            async with serving_body(asker, "digest", digest):
                assert len(tuple(asker._serving.offers)) == 3, "itself, the beginning of bodies, and their parts"
                if fails:
                    raise KeyError
        assert tuple(asker._serving.offers) == ()


@pytest.mark.slow
async def test_a_service_that_takes_bodies_is_listed_by_the_name_that_somebody_gave_it(node):
    async with hub_and_client(node) as (hub, asker), serving_body(asker, "digest", digest):
        await hub.serve("body.weight", str)
        named = ["body.weight", "digest"]
        assert [list(cluster.services) for cluster in hub.clusters()] == [named]
        assert list(topology(hub)["clusters"][0]["services"]) == named
        assert registry_status(hub)["services"] == named


@pytest.mark.slow
async def test_a_request_without_a_body_is_told_how_to_ask(client):
    with pytest.raises(InvalidInputError, match=r"call it with mpreg_client\.request_body"):
        await client.request("digest", {"hi": 1})


@pytest.mark.slow
async def test_nobody_there_is_no_route(node):
    async with hub_and_client(node) as (_, asker):
        with pytest.raises(NoRouteError):
            await request_body(asker, "nobody", [b"x"])


async def fetched(asker, service, *args, **more):
    async with reply_body(asker, service, *args, **more) as parts:
        return b"".join([part async for part in parts])


@pytest.fixture(params=["a node serves", "a client serves"])
async def copier(request, node):
    """Who asks `copy`, whose reply is what it was sent, as many times as its payload says."""

    async def copy(request, body):
        whole = b"".join([part async for part in body])

        async def copies():
            for _ in range(request.payload):
                yield whole

        return copies()

    async def convert(request, body):
        async def upper(first):
            yield first
            async for part in body:
                yield part.upper()

        if request.payload == "nested":
            return (part * 2 async for part in upper(b""))
        return body if request.payload == "itself" else upper(await anext(body) if request.payload == "begun" else b"")

    async with (
        hub_and_client(node) as (hub, asker),
        Client(hub.status().node.routing) as other,
        serving_body(hub if request.param == "a node serves" else other, "copy", copy),
        serving_body(hub if request.param == "a node serves" else other, "convert", convert),
    ):
        yield asker


@pytest.mark.slow_except_first
async def test_a_reply_may_read_the_body_of_its_request(copier):
    assert await fetched(copier, "convert", None, [b"ab", BIG]) == b"AB" + BIG.upper()
    assert await fetched(copier, "convert", "begun", [b"ab", b"cd"]) == b"abCD"
    assert await fetched(copier, "convert", "itself", [b"ab", b"cd"]) == b"abcd"
    assert await fetched(copier, "convert", "nested", [b"ab"]) == b"ABAB"
    assert await fetched(copier, "convert", None, []) == b""


@pytest.mark.slow
async def test_a_reply_that_reads_a_body_over_the_limit_fails(copier, monkeypatch):
    monkeypatch.setattr(body_server, "BODY_BYTES_MAX", 3)
    with pytest.raises(PayloadTooLargeError, match="a body of at most 3"):
        await fetched(copier, "convert", None, [b"ab", b"cd"])


async def test_a_reply_that_is_no_generator_over_the_body_begins_at_once_and_cannot_read_it():
    async def endless():
        await anyio.sleep_forever()
        yield b""

    class Import:
        async def begin(self, request, body):
            self.body = body
            return self.report()

        async def report(self):
            yield b"bad header"
            async for part in self.body:
                yield part

    reply = await run_handler(Import().begin, None, endless())
    assert await anext(reply) == b"bad header"
    with pytest.raises(HandlerError, match="read it before the handler returns"):
        await anext(reply)


@pytest.mark.slow
@pytest.mark.parametrize(("body", "times"), [([b"ab", b"c"], 3), ([BIG], 2), ([], 1), ([b"x"], 0), ([b"x"], 100)])
async def test_a_reply_arrives_whole_and_in_order(copier, body, times):
    assert await fetched(copier, "copy", times, body) == b"".join(body) * times


@pytest.mark.slow
async def test_a_reply_body_is_asked_for_as_such(copier, client):
    with pytest.raises(InvalidInputError, match=r"call it with mpreg_client\.reply_body"):
        await request_body(copier, "copy", [b"x"], 2)
    async with reply_body(client, "digest", "name", [b"x"]) as parts:
        assert [part async for part in parts] == []
        assert parts.reply.payload["name"] == "name"


@pytest.mark.slow
async def test_the_handler_waits_for_the_reader_and_is_closed_when_that_leaves(node):
    made, closed = [0], anyio.Event()

    async def source():
        try:
            while True:
                made[0] += 1
                yield b"x" * PART_BYTES
        finally:
            closed.set()

    async def endless(request, body):
        return source()

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "endless", endless):
        async with reply_body(asker, "endless") as parts:
            assert len(await anext(parts)) == PART_BYTES
            await anyio.wait_all_tasks_blocked()
            assert made[0] <= 1 + 3 * AHEAD
            assert not closed.is_set()
        with pytest.raises(InvalidInputError, match="read it within"):
            [part async for part in parts]
        with anyio.fail_after(5):
            await closed.wait()


async def leave_after_one(asker, service):
    async with reply_body(asker, service) as parts:
        await anext(parts)
        raise ValueError("enough")


@pytest.mark.slow
async def test_a_reader_that_leaves_ends_a_handler_that_has_nothing_to_say(node):
    closed = anyio.Event()

    async def silent(request, body):
        async def source():
            try:
                yield b"x"
                await anyio.sleep_forever()
            finally:
                closed.set()

        return source()

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "silent", silent):
        with pytest.raises(ValueError, match="enough"):
            await leave_after_one(asker, "silent")
        with anyio.fail_after(5):
            await closed.wait()


@pytest.mark.slow
async def test_the_parts_of_a_reply_are_made_in_one_context_that_no_other_call_sees(node):
    tenant = ContextVar("tenant", default="nobody")

    async def parts(name):
        was = tenant.set(name)
        try:
            for _ in range(2 * AHEAD):
                yield tenant.get().encode()
        finally:
            tenant.reset(was)  # raises in another context

    async def copies(request, body):
        seen, _ = tenant.get(), tenant.set("left behind")
        return parts(f"{seen} {request.payload} ")

    async with hub_and_client(node) as (hub, asker), serving_body(hub, "copies", copies):
        for name in ("a", "b"):
            async with reply_body(asker, "copies", name) as made:
                assert [part async for part in made] == [f"nobody {name} ".encode()] * 2 * AHEAD


@pytest.mark.slow
async def test_a_reply_that_breaks_off_says_why(node, monkeypatch):
    async def breaks(request, body):
        async def source():
            yield b"x" * 10
            raise ValueError("out of paper")

        return source()

    async with (
        hub_and_client(node) as (hub, asker),
        serving_body(hub, "breaks", breaks),
        reply_body(asker, "breaks") as parts,
    ):
        with pytest.raises(HandlerError, match="ValueError: out of paper"), anyio.fail_after(5):
            [part async for part in parts]
        assert [part async for part in parts] == []  # it is over, and says its error once


@pytest.mark.slow
async def test_a_reply_over_the_limit_breaks_off(copier, monkeypatch):
    monkeypatch.setattr(body_server, "BODY_BYTES_MAX", 1_000_000)
    assert len(await fetched(copier, "copy", 100, [b"x" * 10_000])) == 1_000_000
    with pytest.raises(PayloadTooLargeError, match="a reply of at most 1000000 bytes"), anyio.fail_after(5):
        await fetched(copier, "copy", 200, [b"x" * 10_000])


@pytest.mark.slow
async def test_a_reply_that_nobody_reads_is_given_up(node, monkeypatch):
    monkeypatch.setattr(body_server, "IDLE_S", 0.1)
    closed = anyio.Event()

    async def endless(request, body):
        async def source():
            try:
                while True:
                    yield b"x" * PART_BYTES
            finally:
                closed.set()

        return source()

    async with (
        hub_and_client(node) as (hub, asker),
        serving_body(hub, "endless", endless),
        reply_body(asker, "endless") as parts,
    ):
        await anext(parts)
        with anyio.fail_after(5):
            await closed.wait()
        with pytest.raises(RequestTimeoutError, match="the caller did not fetch part"):
            [part async for part in parts]


@pytest.mark.slow
async def test_a_queued_body_does_not_start_after_its_context(node):
    begun, codes = [], []

    async def waits(request, body):
        begun.append(request)
        await anyio.sleep_forever()

    async def ask():
        with pytest.raises(MpregError) as caught:
            await request_body(asker, "waits", b"x", timeout=10)
        codes.append(caught.value.code)

    async with (
        hub_and_client(node) as (hub, asker),
        anyio.create_task_group() as tasks,
        serving_body(asker, "waits", waits, concurrency=1, drain_timeout=0.1),
    ):
        tasks.start_soon(ask)
        tasks.start_soon(ask)
        await until(lambda: begun and hub.remaining().requests >= 2)
    assert (len(begun), sorted(codes)) == (1, ["overloaded", "unavailable"])


async def hexed(request, body):
    return b"".join([part async for part in body]).hex()


@pytest.mark.parametrize("body", ["deadbeef", ["deadbeef"], 5, None, [1, 2]])
@pytest.mark.parametrize("ask", [request_body, fetched])
async def test_a_body_that_is_not_in_bytes_is_refused_before_anything_is_sent(ask, body):
    with pytest.raises(InvalidInputError, match="in bytes") as caught:
        await (ask(None, "s", body) if ask is request_body else ask(None, "s", None, body))
    assert caught.value.definite


async def test_parts_that_are_not_in_bytes_are_the_fault_of_whoever_made_them(node):
    async def gives_text(request, body):
        async def parts():
            yield "deadbeef"

        return parts()

    async def gives_no_payload(request, body):
        return object()

    async with (
        hub_and_client(node) as (hub, asker),
        serving_body(hub, "hexed", hexed),
        serving_body(hub, "text", gives_text),
        serving_body(hub, "none", gives_no_payload),
    ):
        with pytest.raises(InvalidInputError, match="expected the parts of a body in bytes, got str") as caught:
            await request_body(asker, "hexed", iter(["deadbeef"]))
        assert not caught.value.definite, "the handler had begun"
        with pytest.raises(HandlerError, match="expected the parts of a body in bytes, got str"):
            await fetched(asker, "text")
        with pytest.raises(HandlerError, match="the handler's reply: expected a payload"):
            await request_body(asker, "none", b"")
        assert (await request_body(asker, "hexed", [bytearray(b"a"), memoryview(b"b")])).payload == "6162"


@pytest.mark.slow
async def test_a_service_that_takes_no_body_is_not_run_for_one(node):
    ran = []

    async def charge(request):
        ran.append(request.payload)

    async with hub_and_client(node) as (hub, asker):
        await hub.serve("charge", charge)
        for ask in (request_body, fetched):
            with pytest.raises(NoRouteError, match="call such a service with `request`") as caught:
                await ask(asker, "charge", b"")
            assert caught.value.definite
    assert ran == []


@pytest.mark.slow
async def test_a_plain_handler_that_answers_a_body_has_failed(node):
    async def answers(request):
        return 5

    async with hub_and_client(node) as (hub, asker):
        await hub.serve("body.odd", answers)
        with pytest.raises(HandlerError, match=r"expected a response from mpreg_client\.serving_body"):
            await request_body(asker, "odd", b"")


@pytest.mark.slow
async def test_a_caller_that_would_poll_is_refused(client):
    with pytest.raises(InvalidInputError, match="cannot be polled") as caught:
        await client.request("body.digest", {"payload": None, "body_follows": True})
    assert caught.value.definite


async def test_an_object_with_only_requests_cannot_send_a_body():
    with pytest.raises(InvalidInputError, match="expected a client or an embedded node, got a SimpleNamespace"):
        await request_body(SimpleNamespace(request=None), "digest", b"x")


@pytest.mark.slow
async def test_nobody_resumes_a_body_by_the_id_of_its_request(node):
    ids = []

    async def secret(request, body):
        async def parts():
            yield b"secret"

        ids.append(request.id)
        return parts()

    async with (
        hub_and_client(node) as (hub, other),
        serving_body(hub, "secret", secret, drain_timeout=0),
        reply_body(hub, "secret") as parts,
    ):
        (private,) = (it for it in hub._loops.services if it.startswith(PARTS))
        for payload, error in ((Resume(ids[0], 1), ConflictError), (b"\xff", InvalidInputError)):
            with pytest.raises(error):
                await other._open_call(Opening(private, payload, 5.0, WINDOW_BYTES), CallPath())
        assert [part async for part in parts] == [b"secret"]
