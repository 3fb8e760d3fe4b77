"""What a programmer does wrong is an error of mpreg that says what to do, at once."""

import pydoc
import ssl
from contextlib import suppress
from functools import partial, wraps

import anyio
import pytest

import mpreg_client
from mpreg_client import Client, ConfigError, InvalidInputError, UnavailableError, WrongFederationError
from mpreg_client.wire.arguments import check_hedge, check_texts
from mpreg_core.limits import NAME_CHARACTERS_MAX

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("hubs", "options", "says"),
    [
        ([], {}, "at least one hub"),
        (["http://hub:8084"], {}, "host:routing_port, got 'http"),
        ([["hub:8084"]], {}, "host:routing_port, got"),
        (["a:1,b:2"], {}, "each hub as an argument of its own, got 'a:1,b:2'"),
        (["hub:8084"], {"name": "a name"}, "a name of 1 to 63 letters"),
        (["hub:8084"], {"tokn": "t"}, "no option 'tokn', did you mean 'token'"),
        (["hub:8084"], {"retries": 3}, "no option 'retries': it takes name, federation, token"),
        (["hub:8084"], {"tls": ssl.create_default_context()}, "tls_context` made"),
        (["hub:8084"], {"tls": True}, "tls: expected a context that .* made, got True"),
        (["hub:8084"], {"timeout": 3}, "no option 'timeout', did you mean 'connect_timeout'"),
        (["hub:8084"], {"timout": 3}, "did you mean 'connect_timeout'"),
        (["hub:8084"], {"connect_timeout": "5"}, "connect_timeout: expected a number of seconds, got '5'"),
    ],
)
def test_a_client_that_can_never_connect_is_refused_when_it_is_made(hubs, options, says):
    with pytest.raises(ConfigError, match=says):
        Client(*hubs, **options)


@pytest.mark.slow
async def test_a_hub_of_another_federation_ends_the_wait(node):
    with anyio.fail_after(20):
        async with node("hub", "local", "us") as hub:
            with pytest.raises(WrongFederationError, match="not another; correct the client's option") as caught:
                async with Client(hub.status().node.routing, federation="another", connect_timeout=60):
                    pass
    assert (caught.value.retryable, caught.value.definite) == (False, True)


@pytest.mark.slow
async def test_a_client_with_the_name_of_its_hub_is_told_so(node):
    async with node("hub", "local", "us") as hub:
        with pytest.raises(InvalidInputError, match="got the id of this node"):
            async with Client(hub.status().node.routing, name="hub"):
                pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "says"),
    [(b"HTTP/1.1 400 Bad Request\r\n\r\n", "an answer in HTTP; is this the routing_port"), (b"", "the routing_port")],
    ids=["http", "silence"],
)
async def test_a_wrong_port_is_told_by_what_answers_there(answer, says):
    async def handle(stream):
        async with stream:
            with suppress(anyio.EndOfStream, anyio.BrokenResourceError):  # the client may give up at any moment
                await stream.receive()
                if answer:
                    await stream.send(answer)
                await anyio.sleep(5)

    listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
    async with listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, handle)
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        with pytest.raises(UnavailableError, match=says):
            async with Client(f"127.0.0.1:{port}", connect_timeout=0.3):
                pass
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hubs", "says"),
    [
        (["127.0.0.1:1"], r"^127.0.0.1:1: no hub answers in 0.2 s: connection refused$"),
        (["127.0.0.1:1", "127.0.0.1:2"], r"no hub answers in 0.2 s: 127.0.0.1:[12]: connection refused$"),
    ],
    ids=["one", "two"],
)
async def test_whoever_refuses_is_named_once(hubs, says):
    with pytest.raises(UnavailableError, match=says):
        async with Client(*hubs, connect_timeout=0.2):
            pass


@pytest.mark.slow
async def test_a_call_with_a_wrong_argument_is_refused_before_anything_is_sent(node):
    async def handler(request):
        return None

    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        for timeout in (None, "2", 0, -1, 301, float("nan")):
            for call in (
                client.request("a", 1, timeout=timeout),
                client.publish("a", 1, timeout=timeout),
                client.serve("a", handler, timeout=timeout),
                client.subscribe("a", timeout=timeout).__aenter__(),
            ):
                with pytest.raises(InvalidInputError, match="expected a timeout over 0 and up to"):
                    await call
        with pytest.raises(InvalidInputError, match="expected an async function"):
            await client.serve("a", "no function")
        with pytest.raises(InvalidInputError, match="connected already"):
            await client.__aenter__()
        assert (await client.request("mpreg.echo", 1)).payload == 1


@pytest.mark.slow
async def test_a_pattern_that_matches_nothing_is_refused_by_clients_and_nodes(node, monkeypatch):
    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        says = r"expected a pattern of words between dots, .* got 'a.#.b'"
        for who in (client, hub):
            with pytest.raises(InvalidInputError, match=says):
                await who.subscribe("a.#.b").__aenter__()
        monkeypatch.setattr("mpreg_client.client.check_pattern", lambda pattern: None)  # as a client without the check
        with pytest.raises(InvalidInputError, match=says):
            await client.subscribe("a.#.b").__aenter__()
        async with client.subscribe("a.#") as messages:
            await client.publish("a.b", 1)
            assert (await anext(messages)).payload == 1


@pytest.mark.slow
async def test_a_client_that_has_left_refuses_calls_and_may_enter_again(node):
    begun, ended = anyio.Event(), []

    async def hangs(request):
        begun.set()
        await anyio.sleep_forever()

    async def ask():
        with pytest.raises(UnavailableError, match="not connected"):
            await client.request("hangs", 1, timeout=60, idempotent=True)
        ended.append(True)

    with anyio.fail_after(20):
        async with node("hub", "local", "us") as hub, anyio.create_task_group() as tasks:
            await hub.serve("hangs", hangs)
            client = Client(hub.status().node.routing)
            async with client:
                tasks.start_soon(ask)
                await begun.wait()
            await ask()
            async with client:
                assert (await client.request("mpreg.echo", 1)).payload == 1
    assert ended == [True, True]


@pytest.mark.slow
async def test_a_handler_that_is_no_async_function_is_refused_by_clients_and_nodes(node):
    def plain(request):
        return 1

    async def two(more, asked):
        return 2

    async def none():
        return 0

    @wraps(two)
    def decorated(request):
        return two(None, request)

    async with node("hub", "local", "us") as hub, Client(hub.status().node.routing) as client:
        for who in (client, hub):
            for handler in (plain, partial(plain), None):
                with pytest.raises(InvalidInputError, match="write `async def`"):
                    await who.serve("mine", handler)
            for handler in (two, partial(two, None, None), none):
                with pytest.raises(InvalidInputError, match="takes one argument, the request, got"):
                    await who.serve("mine", handler)
            for handler in (partial(two, None), decorated):
                await who.serve("mine", handler)
                assert (await client.request("mine", None)).payload == 2
            await who.stop_serving("mine")


@pytest.mark.slow
def test_help_names_what_is_exported():
    assert "class Client(" in pydoc.plain(pydoc.render_doc(mpreg_client))


def test_a_name_may_be_as_long_as_a_frame_can_carry():
    check_texts(service="x" * NAME_CHARACTERS_MAX)
    with pytest.raises(InvalidInputError):
        check_texts(service="x" * (NAME_CHARACTERS_MAX + 1))


def test_only_what_is_idempotent_may_go_two_ways():
    check_hedge(None, idempotent=False)
    check_hedge(0.05, idempotent=True)
    wrong = ((0.05, False, "set idempotent=True"), (0, True, "expected a hedge of"), (1e9, True, "expected"))
    for hedge, idempotent, says in wrong:
        with pytest.raises(InvalidInputError, match=says):
            check_hedge(hedge, idempotent=idempotent)


def test_a_name_that_is_not_exported_is_an_error():
    with pytest.raises(AttributeError, match="module 'mpreg_client' has no attribute 'Clinet'"):
        mpreg_client.Clinet  # noqa: B018
