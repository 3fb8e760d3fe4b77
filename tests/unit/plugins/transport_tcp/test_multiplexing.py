"""Two transports on loopback, whose kernel seems to report a long link that loses packets."""

import socket
import weakref
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from random import Random

import anyio
import pytest
from certificates import files
from real_nodes import until

from mpreg_core import Endpoint, Flow, TransportContext
from mpreg_core.frames.codec import encode_frame
from mpreg_core.frames.records import ACK, CHUNK, DATA_HEAD, join_frame, record
from mpreg_core.sockets import multiplexer, tcp_state
from mpreg_node.security.certificates import Certificates
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.plugin import SPEC

__all__ = ["files"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

HELLO, LARGE = encode_frame(1, "one", b"\x01"), bytes(200_000)


@pytest.fixture(autouse=True)
def long_link(monkeypatch):
    losses = count()

    def state(connected):
        return tcp_state(connected)._replace(rtt_min_s=0.1, window_bytes=10_000, retransmitted=next(losses))

    monkeypatch.setattr(multiplexer, "tcp_state", state)
    monkeypatch.setattr(multiplexer, "TICK_S", 0.005)


@pytest.fixture
def node(serve, files):
    def serving(name, *, has_tls=True, has_flows=True):
        tls = Certificates(*files.node(name), files.ca, "mpreg", None) if has_tls else None
        create = partial(SPEC.create, TransportContext(tls=tls), TcpOptions())
        flow_of = (lambda frame: Flow(frame[0], kind="part" if frame[0] else "message")) if has_flows else None
        return serve({"routing": Endpoint("127.0.0.1", 0)}, create, flow_of)

    return serving


class End:
    def __init__(self, served, peer):
        self.transport, self.sink, self.peer, self.sent = served.transport, served.sink, peer, []
        self.mux = next(iter(self.transport._connections)).multiplexer
        self.sink.frames.clear()

    async def send(self, flow, data=b""):
        self.sent.append(b"%c%d " % (flow, len(self.sent)) + data)
        await self.transport.send(self.peer, "routing", self.sent[-1:])

    async def has_delivered(self, other):
        await other.sink.until(lambda: len(other.sink.frames) >= len(self.sent))
        assert {source for _, source, _ in other.sink.frames} == {other.peer}
        return sorted(other.sink.bodies, key=lambda it: it[0]) == sorted(self.sent, key=lambda it: it[0])

    async def get_subflows(self):
        await self.send(1, LARGE)
        with anyio.fail_after(10):
            while not self.mux.subflows:
                await self.send(2, b"" if self.mux.is_on else LARGE)
                await anyio.sleep(0.001)


@asynccontextmanager
async def pair(dialing, accepting):
    async with dialing as one, accepting as two:
        await one.transport.send(two.at["routing"], "routing", [HELLO])
        await two.sink.until(lambda: bool(two.sink.frames))
        await two.transport.send(source := two.sink.frames[0][1], "routing", [HELLO])
        await one.sink.until(lambda: bool(one.sink.frames))
        yield End(one, two.at["routing"]), End(two, source)


@pytest.mark.parametrize("has_tls", [False, True])
async def test_flows_stay_whole_in_both_directions_while_subflows_break(node, has_tls):
    rng = Random(1)
    async with pair(node("one", has_tls=has_tls), node("two", has_tls=has_tls)) as (one, two):
        for sender in (one, two, one, two):
            await sender.get_subflows()
            for _ in range(40):
                flow = rng.randrange(6)
                await rng.choice((one, two)).send(flow, LARGE if flow < 2 else b"")
            for it in (one if sender is two else two).mux.subflows:
                it.close()
            await sender.send(3)
        assert await one.has_delivered(two)
        assert await two.has_delivered(one)
        await until(lambda: not any(it.mux.is_on or it.transport.stats()["subflows_open"] for it in (one, two)))
        await one.send(3)
        assert await one.has_delivered(two)
        assert not one.sink.evidence


async def test_the_frames_of_a_silent_subflow_take_another_connection(node):
    async with pair(node("one"), node("two")) as (one, two):
        await one.get_subflows()
        for it in one.mux.subflows + two.mux.subflows:
            it.write = lambda data: None
        await one.send(1, LARGE)
        await one.send(2)
        assert await one.has_delivered(two)


async def test_a_small_frame_overtakes_bulk_and_messages_arrive_although_their_sender_stops(node):
    async with pair(node("one"), node("two")) as (one, two):
        one.sent = [b"\0%d" % number + LARGE for number in range(40)] + [b"\1"]
        await one.transport.send(one.peer, "routing", one.sent)
        await one.transport.settle_flows()
        await one.transport.close()
        assert await one.has_delivered(two)
        assert two.sink.bodies[0] == b"\1"


async def test_frames_that_find_no_room_or_never_leave_are_reported(node):
    async with pair(node("one"), node("two")) as (one, _):
        assert one.transport.send_now(one.peer, "routing", [LARGE] * 100)
        refused = len(one.sink.unsent)
        assert set(one.sink.unsent) == {""}
        assert one.transport.stats()["fullest_bytes"] > 0
        socket.socket.shutdown(one.mux.primary.writer.socket, socket.SHUT_RDWR)
        await until(lambda: len(one.sink.unsent) > refused)
        assert one.sink.unsent[-1] == "the connection broke"


@pytest.mark.parametrize("beside_proxy", [0, 1])
async def test_a_connection_through_a_proxy_gets_no_subflows(node, monkeypatch, beside_proxy):
    async with pair(node("one"), node("two")) as ends:
        far, near = multiplexer.tcp_state, ends[beside_proxy].mux.primary.writer.socket
        monkeypatch.setattr(multiplexer, "tcp_state", lambda it: far(it)._replace(rtt_min_s=0.1 * (it is not near)))
        ends[beside_proxy].mux._is_long = ends[1 - beside_proxy].mux._is_long_at_peer = False  # as from the start
        while min(end.mux._tick for end in ends) < 20:
            for end in ends:
                await end.send(1, LARGE)
            await anyio.sleep(0.005)
            assert not any(end.mux.subflows for end in ends)
        assert await ends[0].has_delivered(ends[1])


async def test_a_peer_without_flows_gets_all_frames_in_order(node):
    async with pair(node("one"), node("two", has_flows=False)) as (one, two):
        await one.transport.send(one.peer, "routing", frames := [LARGE] * 10 + [b"\1"])
        await two.sink.until(lambda: len(two.sink.frames) == len(frames))
        assert two.sink.bodies == frames


@pytest.mark.parametrize(("name", "has_token"), [("one", False), ("other", True)])
async def test_a_subflow_needs_the_token_and_the_certificate(node, name, has_token):
    async with pair(node("one"), node("two")) as (one, two), node(name) as third:
        join = join_frame(one.mux.token if has_token else bytes(16), is_bulk=True)
        await third.transport.send(one.peer, "routing", [join])
        await until(lambda: two.transport.stats().get("subflows_refused"))
        assert not two.mux.subflows


@pytest.mark.parametrize("fault", ["bad_length", "oversized"])
async def test_an_invalid_record_ends_the_connection(node, fault):
    async with pair(node("one"), node("two")) as (one, two):
        endless = record(DATA_HEAD.pack(CHUNK, 1, 1), LARGE) * 6
        one.mux.primary.write(endless if fault == "oversized" else record(bytes((ACK,))))
        await two.sink.until(lambda: bool(two.sink.closed))
        assert two.sink.reasons[0] == fault


async def test_an_invalid_record_on_a_dialed_subflow_ends_the_connection(node):
    async with pair(node("one"), node("two")) as (one, two):
        await one.get_subflows()
        two.mux.subflows[0].write(record(bytes((ACK,))))
        await until(lambda: not one.mux.token)


@pytest.mark.usefixtures("no_collector")
async def test_subflows_end_with_their_connection_and_leave_no_memory(node):
    async with pair(node("one"), node("two")) as (one, two):
        await one.get_subflows()
        held = weakref.WeakSet([*one.transport._connections, *two.transport._connections])
        next(iter(one.transport._connections)).end()
        await until(lambda: not held and not one.transport.stats()["subflows_open"])
