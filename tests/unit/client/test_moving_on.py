"""A client whose hub is about to stop. Both hubs are played by the test."""

from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from mpreg_client import Client, RequestTimeoutError
from mpreg_client.wire.frames import (
    FROM_CLIENT,
    Answer,
    ClientHello,
    ClientRequest,
    ClientWelcome,
    Done,
    MoveOn,
    Offer,
    Pong,
    Subscribe,
)
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.frames.framing import Framer, stream_batches

pytestmark = pytest.mark.anyio

HEARS = MessageDecoder(FROM_CLIENT)


@asynccontextmanager
async def hub(hears):
    """Gives its address. `hears` gets each message, and how to say something back."""

    async def serve(stream):
        framer, frames = Framer(), FrameEncoder(CLIENT_CHANNEL, "hub")

        async def say(message):
            await stream.send(b"".join(stream_batches((frames.encode(message),))))

        async with stream:
            with suppress(anyio.EndOfStream, anyio.BrokenResourceError):
                while True:
                    for frame in framer.feed(await stream.receive()):
                        message = HEARS.decode(decode_frame(frame).body)
                        await hears(message, say)
                        if isinstance(message, Subscribe | Offer):
                            await say(Done(message.number))

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, serve)
        yield f"127.0.0.1:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        tasks.cancel_scope.cancel()


async def leave_if_asked(leaves, message, say):
    """The hub `one` sends its client away at the first question, and welcomes nobody after that."""
    if isinstance(message, ClientHello):
        await say(ClientWelcome("one", "unavailable" if leaves.is_set() else "", region="us"))
    elif isinstance(message, ClientRequest):
        await say(MoveOn())
        leaves.set()


@pytest.mark.slow_except_first
async def test_what_a_hub_that_is_about_to_stop_refuses_goes_to_the_next_one():
    """Although it may not run twice: the first hub did not begin with it."""
    leaves, is_there = anyio.Event(), anyio.Event()

    async def one(message, say):
        await leave_if_asked(leaves, message, say)
        if isinstance(message, ClientRequest):
            await is_there.wait()
            await say(Answer(message.number, "unavailable", b"", "one", ("one",), "one is draining"))

    async def two(message, say):
        if isinstance(message, ClientHello):
            await leaves.wait()
            await say(ClientWelcome("two", region="us"))
            is_there.set()
        elif isinstance(message, ClientRequest):
            await say(Answer(message.number, "", b"7", "two", ("two",)))

    with anyio.fail_after(20):
        async with hub(one) as first, hub(two) as second, Client(first, second) as client:
            assert client.hub == "one"
            reply = await client.request("pay", 1, timeout=10)
            assert (reply.payload, reply.served_by, client.hub) == (7, "two", "two")


@pytest.mark.slow
async def test_a_time_out_names_the_hub_that_did_not_answer():
    leaves = anyio.Event()

    async def one(message, say):
        await leave_if_asked(leaves, message, say)

    async def two(message, say):
        if isinstance(message, ClientHello):
            await leaves.wait()
            await say(ClientWelcome("two", region="us"))

    async with hub(one) as first, hub(two) as second, Client(first, second) as client:
        with pytest.raises(RequestTimeoutError, match=r"no reply from 'pay' in 0\.5 s") as caught:
            await client.request("pay", 1, timeout=0.5)
        assert (caught.value.where, client.hub) == ("one", "two")


@pytest.mark.slow_except_first
@pytest.mark.parametrize("what", ["serves", "subscribes"])
async def test_if_a_hub_dies_before_it_answers_the_next_one_hears_what_its_client_wants(what):
    dies, heard = anyio.Event(), []

    async def one(message, say):
        if isinstance(message, ClientHello):
            await say(ClientWelcome("one", "unavailable" if dies.is_set() else "", region="us"))
        else:
            dies.set()
            raise anyio.EndOfStream

    async def two(message, say):
        if isinstance(message, ClientHello):
            await dies.wait()
            await say(ClientWelcome("two", region="us"))
        elif isinstance(message, Subscribe | Offer) and message.number:
            heard.append(type(message))

    with anyio.fail_after(20):
        async with hub(one) as first, hub(two) as second, Client(first, second) as client:
            if what == "serves":
                await client.serve("pay", anyio.sleep, timeout=10)
            else:
                async with client.subscribe("bills.#", timeout=10):
                    pass
            assert heard[0] is (Offer if what == "serves" else Subscribe)


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_client_says_hello_again_only_to_a_hub_that_has_forgotten_it(is_known):
    hellos, asked = [], []

    async def one(message, say):
        if isinstance(message, ClientHello):
            hellos.append(message)
            await say(ClientWelcome("one", region="us"))
        elif isinstance(message, ClientRequest):
            asked.append(message)
            await say(Pong(is_known or len(asked) > 1))
            if is_known or len(asked) > 1:
                await say(Answer(message.number, "", b"7", "one", ("one",)))

    with anyio.fail_after(20):
        async with hub(one) as only, Client(only) as client:
            assert (await client.request("pay", 1, timeout=10, idempotent=True)).payload == 7
    assert len(hellos) == (1 if is_known else 2)
