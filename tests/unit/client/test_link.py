"""A client's connection, against a hub that the test plays: what goes out when, and what ends it."""

import socket
from contextlib import asynccontextmanager, contextmanager
from copy import copy
from functools import partial
from unittest.mock import ANY

import anyio
import pytest
from forgetful_firewall import forget_connections
from namespaces import inside
from network_hosts import network_of

from mpreg_client import Client
from mpreg_client.connection import hub_connection
from mpreg_client.connection import link as link_module
from mpreg_client.connection.link import BURST, BrokenLinkError, Link
from mpreg_client.wire.frames import (
    FROM_CLIENT,
    Answer,
    ClientHello,
    ClientRequest,
    ClientWelcome,
    Done,
    Handled,
    Offer,
    Ping,
    Pong,
    Publish,
    Subscribe,
)
from mpreg_core.errors import ForbiddenError, UnavailableError, WrongVersionError
from mpreg_core.frames.codec import CLIENT_CHANNEL, FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.frames.framing import Framer, stream_batches
from mpreg_core.limits import OUTBOX_BYTES_MAX

pytestmark = pytest.mark.anyio

_decoder, _frames = MessageDecoder(FROM_CLIENT), FrameEncoder(CLIENT_CHANNEL, "hub")


class Hub:
    """The other end."""

    def __init__(self, listener):
        self._listener = listener
        self.port = listener.getsockname()[1]

    async def take(self, *answers):
        """A client: hear its hello, say `answers`."""
        await anyio.wait_readable(self._listener)
        self.connected, _ = self._listener.accept()
        self.connected.setblocking(False)
        self.framer, self.heard = Framer(), []
        await self.hear(1)
        assert isinstance(self.heard.pop(), ClientHello)
        self.say(*answers)

    def say(self, *messages):
        self.connected.sendall(b"".join(stream_batches([_frames.encode(message) for message in messages])))

    async def hear(self, count):
        """Until so many messages came."""
        with anyio.fail_after(10):
            while len(self.heard) < count:
                await anyio.wait_readable(self.connected)
                self.hear_now()

    def hear_now(self):
        """What is there already."""
        try:
            chunk = self.connected.recv(1 << 20)
        except BlockingIOError:
            return
        self.heard += [_decoder.decode(decode_frame(frame).body) for frame in self.framer.feed(chunk)]


@contextmanager
def listening():
    """A hub that nobody is connected to."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        listener.setblocking(False)
        yield Hub(listener)


@asynccontextmanager
async def linked(*welcome):
    """A hub, and a link to it."""
    with listening() as hub:
        opened = []

        async def connect():
            try:
                opened.append(await Link.open("127.0.0.1", hub.port, "me", "", "", None))
            except (ForbiddenError, BrokenLinkError) as error:
                opened.append(error)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connect)
            await hub.take(*(welcome or (ClientWelcome("hub", region="us"),)))
        with hub.connected:
            if not isinstance(opened[0], Link):
                raise opened[0]
            try:
                yield hub, opened[0]
            finally:
                await opened[0].close()


def message(number, size=10):
    return Publish(number, "t", b"x" * size)


async def test_the_first_of_a_turn_goes_at_once_and_the_rest_in_bursts_and_at_its_end():
    async with linked() as (hub, link), anyio.create_task_group() as tasks:
        tasks.start_soon(run, link, tasks, [])
        await anyio.wait_all_tasks_blocked()
        link.put(message(0))
        hub.hear_now()
        assert [each.number for each in hub.heard] == [0]
        for number in range(1, BURST):
            link.put(message(number))
        hub.hear_now()
        assert len(hub.heard) == 1
        link.put(message(BURST))
        hub.hear_now()
        assert len(hub.heard) == BURST + 1
        link.put(message(BURST + 1))
        await hub.hear(BURST + 2)
        assert [each.number for each in hub.heard] == list(range(BURST + 2))
        tasks.cancel_scope.cancel()


async def test_the_reaction_to_a_lone_message_goes_at_once_and_leaves_nothing_for_the_end_of_the_turn():
    async with linked() as (hub, link), anyio.create_task_group() as tasks:
        tasks.start_soon(link.run, tasks, lambda messages: link.put(message(len(hub.heard))))
        await anyio.wait_all_tasks_blocked()
        scheduled = []
        link._later = scheduled.append
        for count in (1, 2, 3):
            hub.say(Pong())
            await hub.hear(count)
        assert not scheduled
        link.put(message(3))
        await hub.hear(4)
        assert len(scheduled) == 1
        tasks.cancel_scope.cancel()


async def run(link, tasks, told, says=None):
    with pytest.raises(BrokenLinkError, match=says):
        await link.run(tasks, told.extend)


@pytest.mark.slow_except_first
async def test_a_hub_that_reads_late_gets_all_in_order_and_one_that_does_not_is_told_of():
    async with linked() as (hub, link), anyio.create_task_group() as tasks:
        tasks.start_soon(run, link, tasks, [])
        await anyio.wait_all_tasks_blocked()
        count = 0
        while link._backlog_bytes + 51_000 < OUTBOX_BYTES_MAX:
            link.put(message(count, 50_000))
            count += 1
        for refused in (message(count, 100_000), ClientRequest(count, "s", b"x" * 100_000, 1_000)):
            with pytest.raises(UnavailableError, match="wait to be sent to hub already"):
                link.put(refused)
        assert count * 50_000 > OUTBOX_BYTES_MAX
        await hub.hear(count)
        assert [each.number for each in hub.heard] == list(range(count))
        link.put(message(count))
        await hub.hear(count + 1)
        tasks.cancel_scope.cancel()


async def test_a_hub_that_takes_nothing_still_gets_what_it_must_hear_until_that_is_too_much(monkeypatch):
    monkeypatch.setattr(link_module, "OUTBOX_BYTES_MAX", 200)
    async with linked() as (_, link), anyio.create_task_group() as tasks:
        link._writer.is_blocked = link._writer._is_waiting = True
        tasks.start_soon(run, link, tasks, [])
        await anyio.wait_all_tasks_blocked()
        for must in (Ping(), Handled("call", "", b"x" * 200), Offer(0, "s", False), Subscribe(0, "t", False)):
            link.put(must)
            assert not link._broken
        for _ in range(100):
            link.put(Ping())
        assert "wait to be sent to hub already" in link._broken
        assert link._backlog_bytes < 500
        # `run` ends by itself


@pytest.mark.slow
async def test_a_hub_that_is_always_a_little_behind_may_be_sent_to_for_ever():
    async with linked() as (hub, link), anyio.create_task_group() as tasks:
        tasks.start_soon(run, link, tasks, [])
        await anyio.wait_all_tasks_blocked()
        link._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)  # fixed, so that it does not grow
        hub.connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        count = 0
        while not link._backlog_bytes:
            link.put(message(count, 50_000))
            count += 1
        unheard = count + 20
        for _ in range(4 * OUTBOX_BYTES_MAX // 50_000):
            link.put(message(count, 50_000))
            count += 1
            while count - len(hub.heard) > unheard:  # so that something waits at the link all the time
                hub.hear_now()
                await anyio.sleep(0)
        await hub.hear(count)
        assert [each.number for each in hub.heard] == list(range(count))
        assert link._backlog_bytes == 0
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_what_was_put_last_goes_out_before_a_link_is_closed():
    async with linked() as (hub, link):
        count = 0
        while not link._backlog_bytes:  # nobody waits for room: it does not run
            link.put(message(count, 50_000))
            count += 1
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(hub.hear, count)
            await link.close()
        assert [each.number for each in hub.heard] == list(range(count))


async def test_what_the_hub_says_with_its_welcome_is_not_lost():
    told = []
    async with (
        linked(ClientWelcome("hub", region="us"), Pong(), Pong(False)) as (hub, link),
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(run, link, tasks, told)
        await anyio.wait_all_tasks_blocked()
        hub.say(Pong())
        with anyio.fail_after(5):
            while len(told) < 3:
                await anyio.sleep(0.002)
        assert told == [Pong(), Pong(False), Pong()]
        assert link._receive() is False, "it was woken for nothing, as by half a record of TLS"
        tasks.cancel_scope.cancel()


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("end", "says"),
    [
        ("closes", "the hub closed the connection|broken pipe"),
        ("garbage", "expected frames, got "),
        ("resets", "connection reset by peer|broken pipe"),
    ],
)
async def test_a_link_ends_with_its_hub_and_putting_more_harms_nobody(end, says):
    async with linked() as (hub, link), anyio.create_task_group() as tasks:
        tasks.start_soon(run, link, tasks, [], says)
        await anyio.wait_all_tasks_blocked()
        if end == "garbage":
            hub.connected.sendall(b"\xff" * 100)
        else:
            if end == "resets":
                hub.connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            hub.connected.close()
        await anyio.wait_all_tasks_blocked()
        for number in range(3):
            link.put(message(number))


async def test_a_client_without_tls_on_which_a_hub_hangs_up_learns_that_it_may_speak_tls():
    with listening() as hub:
        async with anyio.create_task_group() as tasks:

            async def hang_up():
                await hub.take()
                hub.connected.close()

            tasks.start_soon(hang_up)
            with pytest.raises(BrokenLinkError, match="; if it speaks TLS, name its authority by ca_file"):
                await Link.open("127.0.0.1", hub.port, "me", "", "", None)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("how", ["says nothing", "has forgotten its client"])
async def test_a_client_leaves_a_hub_that_is_of_no_use_and_connects_anew(monkeypatch, how):
    monkeypatch.setattr(hub_connection, "PING_S", 0.01)
    monkeypatch.setattr(hub_connection, "SILENT_S", 0.05 if how == "says nothing" else 60)

    async def stay(port):
        async with Client(f"127.0.0.1:{port}"):
            await anyio.sleep_forever()

    with listening() as hub:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stay, hub.port)
            await hub.take(ClientWelcome("hub", region="us"))
            if how == "has forgotten its client":
                await hub.hear(1)
                assert hub.heard[0] == Ping(sent_ns=ANY)
                hub.say(Pong(known=False))
            with hub.connected, anyio.fail_after(10):
                await hub.take(ClientWelcome("hub", region="us"))
            tasks.cancel_scope.cancel()
        hub.connected.close()


@pytest.mark.slow
async def test_a_client_leaves_a_hub_that_answers_no_ping_and_still_takes_its_late_answers(
    monkeypatch,
):
    monkeypatch.setattr(hub_connection, "CHECK_S", 0.1)
    replies = {}

    async def ask(client, service, *, idempotent):
        replies[service] = (await client.request(service, 1, timeout=20, idempotent=idempotent)).payload

    async def use(*hubs):
        async with Client(*(f"127.0.0.1:{hub.port}" for hub in hubs)) as client, anyio.create_task_group() as calls:
            calls.start_soon(partial(ask, client, "twice", idempotent=True))
            calls.start_soon(partial(ask, client, "once", idempotent=False))

    with listening() as frozen, listening() as well, anyio.fail_after(20):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(use, frozen, well)
            await frozen.take(ClientWelcome("frozen", region="us"))
            await well.take()  # it was slower
            well.connected.close()
            await frozen.hear(3)
            asked = {each.service: each.number for each in frozen.heard[:2]}
            assert frozen.heard[2] == Ping(sent_ns=ANY)
            await well.take(ClientWelcome("well", region="us"))
            await well.hear(1)
            assert [each.service for each in well.heard] == ["twice"]
            well.say(Answer(asked["twice"], "", b"2", "well", ("well",)))
            frozen.say(Answer(asked["once"], "", b"1", "frozen", ("frozen",)))
            with frozen.connected:
                while len(replies) < 2:
                    await anyio.sleep(0.01)
        well.connected.close()
    assert replies == {"twice": 2, "once": 1}


async def wait_for_work(kind, *hubs):
    async def handle(request):
        pass

    async with Client(*(f"127.0.0.1:{hub.port}" for hub in hubs)) as client:
        if kind is Offer:
            await client.serve("work", handle)
            await anyio.sleep_forever()
        async with client.subscribe("news"):
            await anyio.sleep_forever()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("kind", [Offer, Subscribe])
async def test_a_client_that_only_serves_or_subscribes_leaves_a_frozen_hub(monkeypatch, kind):
    monkeypatch.setattr(hub_connection, "CHECK_S", 0.05)
    with listening() as frozen, listening() as well, anyio.fail_after(5):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait_for_work, kind, frozen, well)
            await frozen.take(ClientWelcome("frozen", region="us"))
            await frozen.hear(1)
            frozen.say(Done(frozen.heard[0].number))
            await well.take()  # it was slower
            well.connected.close()
            await well.take(ClientWelcome("well", region="us"))
            with frozen.connected, well.connected:
                await well.hear(1)
            tasks.cancel_scope.cancel()
    assert isinstance(well.heard[0], kind)


@pytest.mark.slow
@pytest.mark.namespaces
async def test_a_connection_that_a_firewall_has_dropped_breaks():
    with network_of(["host"]) as hosts, inside(hosts.of["host"]), listening() as hub, anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(hub.take, ClientWelcome("hub", region="us"))
            link = await Link.open("127.0.0.1", hub.port, "me", "", "", None)
        forget_connections(hosts.of["host"])
        link.ping()
        with hub.connected, pytest.raises(BrokenLinkError, match="a firewall may have dropped it"):
            await link.watch(0.05)
        await link.close()


async def test_a_hub_without_a_region_is_too_old():
    async def connect():
        with pytest.raises(WrongVersionError, match=r"old: .* upgrade it through 0\.5\.0"):
            async with Client(f"127.0.0.1:{hub.port}", connect_timeout=50):
                pass

    with listening() as hub:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connect)
            await hub.take(ClientWelcome("old", has_shortcuts=True, has_metadata=True, has_balancers=True))
        hub.connected.close()


async def test_a_client_skips_a_hub_that_is_too_old_for_one_that_answers_later():
    async def connect():
        async with Client(f"127.0.0.1:{old.port}", f"127.0.0.1:{new.port}", connect_timeout=50) as client:
            assert client.hub == "new"

    with listening() as old, listening() as new:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(connect)
            await old.take(ClientWelcome("old"))
            await anyio.wait_readable(old.connected)
            assert old.connected.recv(1) == b"", "the client has hung up"
            await new.take(ClientWelcome("new", region="us"))
        old.connected.close()
        new.connected.close()


async def test_a_hub_that_refuses_or_says_something_else_is_no_hub():
    with pytest.raises(ForbiddenError, match="not you"):
        async with linked(ClientWelcome("hub", "forbidden", "not you")):
            pass
    with pytest.raises(BrokenLinkError, match="expected a welcome, got Pong"):
        async with linked(Pong()):
            pass


@pytest.mark.usefixtures("skipping_clock")
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("wakes_up", [False, True], ids=["the connection was dropped", "the hub was frozen"])
async def test_a_client_with_one_address_moves_only_if_just_its_connection_is_silent(wakes_up):
    async def ask(port):
        async with Client(f"127.0.0.1:{port}") as client:
            await client.request("shop", 1, idempotent=True, timeout=20)

    with listening() as hub:
        probed, next_one = copy(hub), copy(hub)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask, hub.port)
            await hub.take(ClientWelcome("hub", region="us"))
            with anyio.fail_after(4):
                await probed.take(ClientWelcome("hub", region="us"))
            with hub.connected, probed.connected:
                if wakes_up:
                    hub.say(Pong())
                with anyio.move_on_after(2) as stayed:
                    await next_one.take(ClientWelcome("hub", region="us"))
                    with next_one.connected:
                        await next_one.hear(1)
                    assert next_one.heard[0].service == "shop"
                assert stayed.cancelled_caught == wakes_up
                tasks.cancel_scope.cancel()
