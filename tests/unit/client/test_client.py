"""`mpreg_client` against real nodes over real sockets, on every backend."""

import signal
import socket
import time
from contextlib import asynccontextmanager, nullcontext
from functools import partial

import anyio
import pytest
from cancelling import each_run, ways_to_cancel
from msgspec import structs
from real_nodes import lasting_ports, port_of, until

from mpreg_client import Client, until_stopped
from mpreg_client.connection.link import Link
from mpreg_client.wire.frames import Publish
from mpreg_core.errors import (
    ConfigError,
    ForbiddenError,
    HandlerError,
    InvalidInputError,
    NoReceiversError,
    NoRouteError,
    OverloadedError,
    PayloadTooLargeError,
    RequestError,
    RequestTimeoutError,
    UnauthenticatedError,
    UnavailableError,
)
from mpreg_core.limits import REQUEST_BYTES_MAX
from mpreg_node.features.requests.lifecycle import admission as room
from mpreg_node.features.requests.routing import hold_policy
from mpreg_node.security.jwt import LEEWAY_S, Tokens

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def hub_with(node, **options):
    """A hub, and a client of it."""
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub), **options) as client:
        yield running, client


async def double(request):
    return {"twice": request.payload * 2, "for": request.caller}


@pytest.mark.slow
async def test_both_sides_learn_which_client_the_other_one_is(node):
    async def who(request):
        return [request.caller, request.client]

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub), name="till-3") as till, Client(port_of(hub), name="w.1") as worker:
        await worker.serve("who", who)
        await running.serve("who-here", who)
        reply = await till.request("who", 1)
        assert (reply.payload, reply.served_by, reply.instance) == (["hub", "till-3"], "hub", "w.1")
        assert (await running.request("who", 1)).payload == ["hub", ""]
        assert (await till.request("who-here", 1)).instance == ""


@pytest.mark.slow
async def test_a_client_asks_serves_publishes_and_subscribes(node, monkeypatch):
    monkeypatch.setattr(hold_policy, "GONE_NS", 0)  # or a request waits for a second: the service may come back
    async with hub_with(node) as (hub, client):
        assert client.hub == "hub"
        await client.serve("double", double)
        reply = await client.request("double", 21)
        assert (reply.payload, reply.served_by, reply.path) == ({"twice": 42, "for": "hub"}, "hub", ("hub",))
        assert (await hub.request("double", "ab")).payload["twice"] == "abab"
        assert (await client.request("mpreg.echo", {"hi": 1}, target="hub")).payload == {"hi": 1}
        async with client.subscribe("orders.#") as messages:
            sent = await client.publish("orders.eu", {"id": 7}, at_least_once=True)
            with anyio.fail_after(5):
                assert structs.replace(await anext(messages), receivers=1) == sent
                with pytest.raises(NoReceiversError, match="no subscriber of 'bills") as nobody:
                    await client.publish("bills.eu", 1, at_least_once=True, timeout=0.1)
                assert nobody.value.where == client.hub
                unheard = await client.publish("bills.eu", 1, at_least_once=True, allow_no_receivers=True)
                assert (unheard.receivers, (await client.publish("bills.eu", 1)).receivers) == (0, None)
                await hub.publish("orders.us", 1)
                assert (await anext(messages)).payload == 1
        await client.stop_serving("double")
        with pytest.raises(NoRouteError):
            await client.request("double", 1)


@pytest.mark.slow
async def test_a_client_whose_serve_was_cancelled_gets_no_calls(node):
    hub = node("hub", "local", "us")
    async with hub, Client(port_of(hub)) as client, Client(port_of(hub)) as hasty:
        await client.serve("double", double)
        with anyio.CancelScope() as scope:
            scope.cancel()
            await hasty.serve("double", double)
        await hasty.request("mpreg.echo", 1)  # the hub has heard all that was said before
        served = [(await client.request("double", 1)).instance for _ in range(4)]
        assert served == [client.name] * 4


@pytest.mark.slow
async def test_a_request_crosses_the_tree_between_clients_of_two_nodes(node):
    above = node("r", "regional", "us")
    async with above, Client(port_of(above)) as there:
        hub = node("l", "local", "us", above)
        async with hub, Client(port_of(hub)) as here:
            await there.serve("double", double)
            with anyio.fail_after(5):
                while True:
                    try:
                        reply = await here.request("double", 2)
                        break
                    except NoRouteError:
                        await anyio.sleep(0.02)
            assert (reply.payload["twice"], reply.served_by, reply.path) == (4, "r", ("l", "r"))
            async with there.subscribe("a.*") as messages:
                await here.publish("a.b", 1)
                with anyio.fail_after(5):
                    assert (await anext(messages)).origin == "l"


@pytest.mark.slow
async def test_clients_of_a_queue_share_the_messages_and_the_others_get_all(node):
    async with hub_with(node) as (hub, client), Client(hub.status().node.routing) as other:
        got = []

        async def take(name, messages):
            async for message in messages:
                got.append((name, message.payload))

        async with (
            client.subscribe("jobs.*", queue="w") as first,
            client.subscribe("jobs.#", queue="w") as second,
            other.subscribe("jobs.*", queue="w") as third,
            other.subscribe("jobs.*") as all_of_them,
            anyio.create_task_group() as tasks,
        ):
            for name, messages in (("1", first), ("2", second), ("3", third), ("all", all_of_them)):
                tasks.start_soon(take, name, messages)
            for number in range(30):
                await client.publish("jobs.mail", number)
            with anyio.fail_after(5):
                while len(got) < 60:
                    await anyio.sleep(0.01)
            tasks.cancel_scope.cancel()
        assert sorted(payload for name, payload in got if name == "all") == list(range(30))
        assert sorted(payload for name, payload in got if name != "all") == list(range(30))
        assert {name for name, _ in got} == {"1", "2", "3", "all"}


@pytest.mark.slow
async def test_a_request_whose_caller_is_cancelled_stops_its_handler(node):
    begun, ended = anyio.Event(), anyio.Event()

    async def slow(request):
        begun.set()
        try:
            await anyio.sleep(60)
        finally:
            ended.set()

    async with hub_with(node) as (hub, server), Client(hub.status().node.routing) as asker:
        await server.serve("slow", slow)
        await hub.serve("slower", slow)
        for service in ("slow", "slower"):
            begun, ended = anyio.Event(), anyio.Event()
            with anyio.fail_after(5):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(partial(asker.request, service, 1, timeout=30))
                    await begun.wait()
                    tasks.cancel_scope.cancel()
                await ended.wait()
        with anyio.move_on_after(0.2):
            await hub.request("slower", 1, timeout=30)
        with anyio.fail_after(5):
            while len(hub._driver.core.requests):
                await anyio.sleep(0.01)


@pytest.mark.slow
async def test_errors_come_out_as_what_they_are(node):
    async def broken(request):
        raise ValueError("no")

    async def slow(request):
        await anyio.sleep(60)

    async with hub_with(node) as (_, client):
        await client.serve("broken", broken)
        await client.serve("slow", slow)
        with pytest.raises(HandlerError, match="ValueError: no") as caught:
            await client.request("broken", 1)
        assert not caught.value.definite
        with pytest.raises(RequestTimeoutError):
            await client.request("slow", 1, timeout=0.2)
        with pytest.raises(NoRouteError) as missing:
            await client.request("nowhere", 1)
        assert missing.value.definite
        for wrong in ({"timeout": 0}, {"timeout": 1e9}):
            with pytest.raises(InvalidInputError):
                await client.request("slow", 1, **wrong)
        with pytest.raises(PayloadTooLargeError):
            await client.request("slow", "x" * REQUEST_BYTES_MAX)
        with pytest.raises(InvalidInputError, match="a topic of dot-separated words"):
            await client.publish("orders.*", 1)


@pytest.mark.parametrize("hub", ["", "host", "host:", "host:x", ":80", "host:99999"])
async def test_an_address_that_is_none_is_refused(hub):
    with pytest.raises(ConfigError, match="host:routing_port"):
        Client(hub)


@pytest.mark.slow
async def test_without_a_hub_entering_fails_in_time_and_says_who_was_asked(node):
    hub = node("hub", "local", "us")
    async with hub:
        gone = port_of(hub)
    with pytest.raises(UnavailableError, match="no hub answers in") as caught:
        async with Client(gone, connect_timeout=0.3):
            pass
    assert caught.value.where == gone


@pytest.mark.slow
async def test_a_hub_of_another_federation_refuses_and_the_reason_comes_out(node):
    hub = node("hub", "local", "us")
    async with hub:
        with pytest.raises(RequestError, match="is of federation") as caught:
            async with Client(port_of(hub), federation="another", connect_timeout=0.5):
                pass
        assert caught.value.code == "federation"


async def run(node, running, end):
    async with node:
        running.set()
        await end.wait()


@pytest.mark.slow
async def test_when_its_hub_dies_a_client_goes_on_at_the_next_one_and_holds_there_what_it_held(node, monkeypatch):
    first, second = node("one", "local", "us"), node("two", "local", "us")
    running, end, connect = anyio.Event(), anyio.Event(), Link.open

    async def farther(host, port, name, *more):
        if name == "moving" and f"{host}:{port}" == port_of(second):
            await end.wait()
        return await connect(host, port, name, *more)

    monkeypatch.setattr(Link, "open", farther)
    async with second as staying, anyio.create_task_group() as tasks:
        tasks.start_soon(run, first, running, end)
        await running.wait()
        async with Client(port_of(second)) as judge, Client(port_of(first), port_of(second), name="moving") as client:
            assert client.hub == "one"
            await client.serve("over", double)
            await client.serve("double", double)
            await client.stop_serving("over")
            async with client.subscribe("a.#") as messages:
                end.set()
                await until(lambda: client.hub == "two")
                await until(lambda: [each.services for each in staying.clusters()] == [("double",)])
                assert (await judge.request("double", 4)).payload["twice"] == 8
                await judge.publish("a.b", 1)
                with anyio.fail_after(5):
                    assert (await anext(messages)).payload == 1
        await until(lambda: not staying.clusters())


@pytest.mark.slow
async def test_a_hub_that_stops_hands_its_clients_on_without_a_failed_request(node, monkeypatch):
    first, second = node("one", "local", "us"), node("two", "local", "us")
    running, end, connect = anyio.Event(), anyio.Event(), Link.open

    async def farther(host, port, name, *more):
        if name == "moving" and f"{host}:{port}" == port_of(second):
            await end.wait()
        return await connect(host, port, name, *more)

    async def slowly(request):
        await anyio.sleep(0.03)
        return request.payload

    async def ask(client, answers):
        while client.hub != "two" or len(answers) < 40:
            answers.append((await client.request("slow", len(answers))).served_by)

    monkeypatch.setattr(Link, "open", farther)
    answers: list[str] = []
    async with second as staying, anyio.create_task_group() as tasks:
        tasks.start_soon(run, first, running, end)
        await running.wait()
        await staying.serve("slow", slowly)
        async with Client(port_of(first), port_of(second), name="moving") as client:
            await client.serve("slow", slowly)
            async with anyio.create_task_group() as asking:
                for _ in range(4):
                    asking.start_soon(ask, client, answers)
                await until(lambda: len(answers) > 8)
                end.set()
    assert {"one", "two"} == set(answers)


@pytest.mark.slow
async def test_a_request_that_is_under_way_at_a_hub_that_stops_gets_its_answer(node, monkeypatch):
    first, second = node("one", "local", "us"), node("two", "local", "us")
    end, connect = anyio.Event(), Link.open

    async def farther(host, port, name, *more):
        if f"{host}:{port}" == port_of(second):
            await end.wait()
        return await connect(host, port, name, *more)

    async def slowly(request):
        end.set()
        await until(lambda: client.hub == "two")
        await anyio.sleep(0.1)  # a client that does not wait is gone by then

    async def run_first(*, task_status):
        async with first as running:
            await running.serve("slow", slowly)
            task_status.started()
            await end.wait()

    monkeypatch.setattr(Link, "open", farther)
    async with second, anyio.create_task_group() as tasks:
        await tasks.start(run_first)
        async with Client(port_of(first), port_of(second)) as client:
            assert (await client.request("slow", 1, timeout=20)).served_by == "one"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
async def test_a_program_that_is_told_to_stop_answers_first_what_it_has_begun(node, number):
    home = node("hub", "local", "us")
    async with home as hub, anyio.create_task_group() as tasks:
        begun, go_on = anyio.Event(), anyio.Event()

        async def slow(request):
            begun.set()
            await go_on.wait()
            return "done"

        async def program():
            async with Client(port_of(home)) as client:
                await client.serve("slow", slow)
                await until_stopped()
                go_on.set()

        async def ask():
            assert (await hub.request("slow", 1, timeout=5)).payload == "done"

        tasks.start_soon(program)
        with anyio.fail_after(5):
            while not await hub.discover("slow"):
                await anyio.sleep(0.01)
        tasks.start_soon(ask)
        await begun.wait()
        signal.raise_signal(number)


@pytest.mark.slow
async def test_an_offer_that_was_cancelled_is_withdrawn(node):
    async with hub_with(node) as (hub, client):
        with anyio.CancelScope() as scope:
            scope.cancel()
            await client.serve("cancelled", double)
        await client.serve("double", double)
        assert hub.clusters()[0].services == ("double",)


@pytest.mark.slow
async def test_a_client_goes_to_the_next_hub_at_once_and_ends_what_runs_at_the_first_one(node, monkeypatch):
    first, second = node("one", "local", "us"), node("two", "local", "us")
    running, end, may_end, connect = anyio.Event(), anyio.Event(), anyio.Event(), Link.open
    begun, answers = set(), {}

    async def farther(host, port, name, *more):
        if name == "moving" and f"{host}:{port}" == port_of(second):
            await end.wait()
        return await connect(host, port, name, *more)

    async def slow(request):
        begun.add(request.payload)
        await may_end.wait()
        return request.payload

    async def ask(asker, name):
        answers[name] = (await asker.request("slow", name, timeout=60)).served_by

    monkeypatch.setattr(Link, "open", farther)
    async with second as staying, anyio.create_task_group() as tasks:
        tasks.start_soon(run, first, running, end)
        await running.wait()
        async with Client(port_of(first), port_of(second), name="moving") as client, Client(port_of(first)) as other:
            await client.serve("slow", slow)
            tasks.start_soon(ask, client, "its own")
            tasks.start_soon(ask, other, "another one's")
            await until(lambda: len(begun) == 2)
            end.set()
            await until(lambda: client.hub == "two")
            async with client.subscribe("a") as messages:
                await client.publish("a", 1)
                assert (await anext(messages)).payload == 1
            await until(lambda: any("slow" in each.services for each in staying.clusters()))
            assert answers == {}
            may_end.set()
            await until(lambda: len(answers) == 2)
    assert answers == {"its own": "one", "another one's": "one"}


@pytest.mark.slow
async def test_what_broke_halfway_fails_unless_it_may_be_asked_again(node):
    runs = []

    async def wait(request):
        runs.append(request.payload)
        await anyio.sleep(0.3 if len(runs) > 2 else 60)
        return "done"

    outcomes = {}

    async def ask(client, name, idempotent):
        try:
            outcomes[name] = (await client.request("wait", name, timeout=8, idempotent=idempotent)).payload
        except UnavailableError as error:
            outcomes[name] = error

    hub = node("hub", "local", "us")
    async with hub as running, anyio.create_task_group() as tasks:
        await running.serve("wait", wait)
        async with Client(port_of(hub)) as client:
            tasks.start_soon(ask, client, "once", False)
            tasks.start_soon(ask, client, "again", True)
            await until(lambda: len(runs) == 2)
            client._attached.link._socket.shutdown(socket.SHUT_RDWR)
            await until(lambda: len(outcomes) == 2)
    assert outcomes["again"] == "done"
    assert (outcomes["once"].definite, outcomes["once"].where) == (False, "hub")
    assert sorted(runs) == ["again", "again", "once"]


@pytest.mark.slow
async def test_a_client_leaves_nothing_behind(node):
    async with hub_with(node) as (hub, client):
        await client.serve("double", double)
        assert hub.clusters()[0].services == ("double",)
        async with Client(f"127.0.0.1:{hub.status().node.routing.rpartition(':')[2]}") as other:
            await other.serve("more", double)
            assert hub.clusters()[0].services == ("double", "more")
        await until(lambda: hub.clusters()[0].services == ("double",))


@pytest.mark.slow
@ways_to_cancel
async def test_a_client_that_is_cancelled_anywhere_leaves_its_program_whole(node, cancelled, monkeypatch):
    async def slowly(self, timeout_s):
        await anyio.sleep(0.001)

    monkeypatch.setattr(Link, "flush", slowly)  # as with a hub that does not read
    hub = node("hub", "local", "us")

    async def live():
        async with Client(port_of(hub)) as client:
            await client.request("mpreg.echo", 1)

    async with hub as running:
        async for _ in each_run(live, cancelled):
            await until(lambda: not running._driver.core.clients)


@pytest.mark.slow
@pytest.mark.parametrize("error", [ZeroDivisionError(), ExceptionGroup("of tasks", [ZeroDivisionError()])])
async def test_the_bodys_own_error_comes_out_as_it_is(node, error):
    with pytest.raises(type(error)) as raised:
        async with hub_with(node):
            raise error
    assert raised.value is error


@pytest.mark.slow
@pytest.mark.parametrize("payload", [b"\xff", b"", b'{"half":', b"[" * 5_000], ids=["binary", "empty", "half", "deep"])
async def test_a_message_that_is_no_json_is_refused_and_hurts_no_hub(node, payload):
    async with hub_with(node) as (hub, client):
        with pytest.raises(InvalidInputError, match="JSON"):
            await client._done(lambda number: Publish(number, "orders.eu", payload), 5.0, again=False)
        async with hub.subscribe("orders.#") as messages:
            sent = await client.publish("orders.eu", 1)
            with anyio.fail_after(5):
                assert await anext(messages) == sent


@pytest.mark.slow
async def test_a_full_hub_says_when_to_ask_again(node, monkeypatch):
    monkeypatch.setattr(room, "REQUESTS_PENDING_MAX", 1)
    go_on = anyio.Event()

    async def slow(request):
        await go_on.wait()

    async with hub_with(node) as (hub, client), anyio.create_task_group() as tasks:
        await hub.serve("slow", slow)
        tasks.start_soon(client.request, "slow", 1)
        await until(lambda: len(hub._driver.core.requests))
        for asker in (client, hub):
            with pytest.raises(OverloadedError) as refused:
                await asker.request("slow", 2)
            assert (refused.value.definite, refused.value.retry_after_s) == (True, 0.05)
        go_on.set()


SECRET = "0123456789abcdef0123456789abcdef"
JWT = {"authentication": {"method": "jwt", "secret_key": SECRET, "issuer": "issuer"}}


def token(role, expires_in_s=60):
    return Tokens("mpreg", issuer="issuer", secret=SECRET).issue("test", role, int(time.time()), expires_in_s)


@pytest.mark.slow
async def test_a_hub_that_wants_tokens_takes_no_client_without_one(node):
    hub = node("hub", "local", "us", security=JWT)
    async with hub:
        for wrong in ("", "a.b.c", token("operator", -60)):
            with pytest.raises(UnauthenticatedError):
                async with Client(port_of(hub), token=wrong):
                    pass
        async with Client(port_of(hub), token=token("viewer")) as client:
            async with client.subscribe("a.#"):
                with pytest.raises(
                    ForbiddenError, match=r"publishing 'a\.b' needs the role operator, and 'test' has the role viewer"
                ):
                    await client.publish("a.b", 1)
            with pytest.raises(ForbiddenError):
                await client.request("mpreg.echo", 1)
            with pytest.raises(ForbiddenError):
                await client.serve("double", double)


@pytest.mark.slow
async def test_a_client_comes_with_another_token_before_the_one_it_has_expires(node):
    hub, issued = node("hub", "local", "us", security=JWT), []

    def next_token():
        issued.append(token("operator", expires_in_s=6 - LEEWAY_S if not issued else 60))  # good for 6 s, then for long
        return issued[-1]

    async with hub, Client(port_of(hub), token=next_token) as client:
        await client.serve("double", double)
        async with client.subscribe("a.#") as messages:
            asked = 0
            with anyio.fail_after(10):
                while len(issued) < 2:
                    assert (await client.request("double", 2)).payload["twice"] == 4
                    asked += 1
                    await anyio.sleep(0.02)
                assert (await client.request("double", 2, idempotent=True)).payload["twice"] == 4
                await client.publish("a.b", asked)
                assert (await anext(messages)).payload == asked


@pytest.mark.slow
async def test_a_client_whose_token_has_expired_says_so_instead_of_waiting(node):
    hub, issued = node("hub", "local", "us", security=JWT), []

    def only_once():
        issued.append(token("operator", expires_in_s=3 - LEEWAY_S) if not issued else "")
        return issued[-1]

    async with hub, Client(port_of(hub), token=only_once) as client:
        assert (await client.request("mpreg.echo", 1)).payload == 1
        await until(lambda: client.hub is None)
        with pytest.raises(UnauthenticatedError):
            await client.request("mpreg.echo", 1, timeout=0.3)


@pytest.mark.slow
async def test_a_token_that_cannot_be_had_now_is_asked_for_again(node):
    hub, tries = node("hub", "local", "us", security=JWT), []

    def from_a_file():
        tries.append(1)
        if len(tries) < 3:
            raise FileNotFoundError("token")
        return token("operator")

    async with hub:
        async with Client(port_of(hub), token=from_a_file) as client:
            assert (await client.request("mpreg.echo", 1)).payload == 1
        assert len(tries) == 3
        with pytest.raises(UnauthenticatedError, match="cannot get a token: FileNotFoundError"):
            async with Client(port_of(hub), token=lambda: open("/no/token").read(), connect_timeout=0.3):
                pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        (None, "a string, got"),
        (5, "a string, got"),
        (b"x", "a string, got"),
        ("x" * 257, "at most 256 characters, got 257"),
    ],
    ids=["nothing", "a number", "bytes", "too long"],
)
async def test_a_name_that_no_frame_can_carry_is_refused_at_once(node, wrong, why):
    async def handler(request):
        return None

    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        for each in (hub, client):
            calls = [
                lambda each=each: each.request(wrong, 1),
                lambda each=each: each.serve(wrong, handler),
                lambda each=each: each.stop_serving(wrong),
                lambda each=each: each.publish(wrong, 1),
                lambda each=each: each.publish(wrong, 1, at_least_once=True),
                lambda each=each: each.subscribe(wrong).__aenter__(),
                lambda each=each: each.subscribe("x", queue=wrong).__aenter__(),
            ]
            for call in calls:
                with pytest.raises(InvalidInputError, match=f"expected {why}"):
                    await call()


@pytest.mark.slow
async def test_a_client_that_leaves_lets_its_handlers_end_and_takes_no_more_calls(node):
    begun, go_on, replies = anyio.Event(), anyio.Event(), []

    async def waits(request):
        begun.set()
        await go_on.wait()
        return "done"

    async with node("hub", "local", "us") as hub, anyio.create_task_group() as tasks:

        async def ask():
            replies.append((await hub.request("slow", 1, timeout=30)).payload)

        async with Client(hub.status().node.routing) as server:
            await server.serve("slow", waits)
            tasks.start_soon(ask)
            await begun.wait()

            async def let_go():
                while "slow" in {service for cluster in hub.clusters() for service in cluster.services}:
                    await anyio.sleep(0.01)
                go_on.set()

            tasks.start_soon(let_go)
        assert go_on.is_set()
    assert replies == ["done"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("drain_timeout", "error"), [(0.05, None), (60, ZeroDivisionError)], ids=["its time is up", "its program fails"]
)
async def test_a_client_waits_for_its_handlers_no_longer_than_it_was_told(node, drain_timeout, error):
    begun = anyio.Event()

    async def hangs(request):
        begun.set()
        await anyio.sleep_forever()

    async with node("hub", "local", "us") as hub, anyio.create_task_group() as tasks:

        async def ask():
            with pytest.raises(UnavailableError):
                await hub.request("hangs", 1, timeout=30)

        with anyio.fail_after(20), pytest.raises(error) if error else nullcontext():
            async with Client(hub.status().node.routing, drain_timeout=drain_timeout) as server:
                await server.serve("hangs", hangs)
                tasks.start_soon(ask)
                await begun.wait()
                if error is not None:
                    raise error


@pytest.mark.slow
async def test_a_program_that_has_lost_its_only_hub_says_so_and_that_it_is_back(node, caplog):
    async def run(hub, *, task_status):
        with anyio.CancelScope() as scope:
            async with hub:
                task_status.started(scope)
                await anyio.sleep_forever()

    hub = node("hub", "local", "us", network=lasting_ports())
    async with anyio.create_task_group() as tasks:
        scope = await tasks.start(run, hub)
        async with Client(port_of(hub)) as client:
            scope.cancel()
            await until(lambda: "the client lost its hub and tries again: " in caplog.text)
            again = node("hub", "local", "us", network={"routing_port": hub.endpoints["routing"].port})
            await tasks.start(run, again)
            await until(lambda: client.hub == "hub")
            assert "the client is connected again, to hub" in caplog.text
        tasks.cancel_scope.cancel()
