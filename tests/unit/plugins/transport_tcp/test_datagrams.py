"""Frames over UDP: one frame a datagram, names resolved beside, what the network answers."""

import socket
from typing import Any

import anyio
import pytest
from free_ports import free_ports

from mpreg_core import Endpoint
from mpreg_core.limits import DATAGRAM_BYTES_MAX
from mpreg_core.sockets import Address
from mpreg_transport_tcp import sockets

pytestmark = pytest.mark.anyio


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback")


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "localhost", pytest.param("::1", marks=needs_ipv6), pytest.param("::", marks=needs_ipv6)]
)
async def test_a_cast_arrives_from_the_port_that_the_caster_listens_on(serve: Any, host: str) -> None:
    async with serve({"gossip": Endpoint(host, 0)}) as one, serve({"gossip": Endpoint(host, 0)}) as two:
        target = "::1" if host == "::" else host
        one.transport.cast(Endpoint(target, two.gossip.port), "gossip", b"x" * DATAGRAM_BYTES_MAX)
        await two.sink.until(lambda: len(two.sink.frames) == 1)
        ((plane, source, frame),) = two.sink.frames
        assert (plane, source.port, frame) == ("gossip", one.gossip.port, b"x" * DATAGRAM_BYTES_MAX)
        two.transport.cast(source, "gossip", b"back")
        await one.sink.until(lambda: one.sink.bodies == [b"back"])


@needs_ipv6
async def test_a_node_on_all_addresses_speaks_ipv4_and_names_its_peers_so(serve: Any) -> None:
    async with serve({"gossip": Endpoint("::", 0)}) as both, serve() as four:
        here = Endpoint("127.0.0.1", both.gossip.port)
        four.transport.cast(here, "gossip", b"datagram")
        await four.send(here, b"stream")
        await both.sink.until(lambda: len(both.sink.frames) == 2)
        assert {source.host for _, source, _ in both.sink.frames} == {"127.0.0.1"}
        both.transport.cast(four.gossip, "gossip", b"datagram")
        await both.send(four.gossip, b"stream")
        await four.sink.until(lambda: sorted(four.sink.bodies) == [b"datagram", b"stream"])


async def test_many_casts_are_handed_on_in_order_and_in_few_calls(serve: Any) -> None:
    async with serve() as one, serve() as two:
        for index in range(200):
            one.transport.cast(two.gossip, "gossip", b"%d" % index)
        await two.sink.until(lambda: len(two.sink.frames) == 200)
        assert two.sink.bodies == [b"%d" % index for index in range(200)]
        assert two.sink.calls <= 4


@pytest.mark.slow
async def test_a_port_hears_each_datagram_of_a_crowd_and_the_one_after_it(serve: Any) -> None:
    async with serve() as one, serve() as two:
        for count in (200, 400, 600, 601):
            for index in range(len(two.sink.frames), count):
                one.transport.cast(two.gossip, "gossip", b"%d" % index)
            await two.sink.until(lambda count=count: len(two.sink.frames) == count)
        assert two.sink.bodies == [b"%d" % index for index in range(601)]


@pytest.mark.usefixtures("virtual_clock")
async def test_of_a_crowd_of_datagrams_more_are_taken_in_at_once(serve: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.machine.FLOOD_PER_S", 1)
    async with serve() as one:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            for _ in range(400):
                client.sendto(b"x", one.gossip)
        await one.sink.until(lambda: len(one.sink.frames) == 400)
        assert one.sink.calls == 3, "128 twice, and then the rest"


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_in_a_crowd_forged_datagrams_are_only_counted(serve: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.machine.FLOOD_PER_S", 1)
    async with serve() as one:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.bind(("127.0.0.1", 0))
            for _ in range(128):
                client.sendto(b"x", one.gossip)
            for _ in range(200):
                client.sendto(b"forged", one.gossip)
            client.sendto(b"last", one.gossip)
            await one.sink.until(lambda: b"last" in one.sink.bodies)
            sender = Endpoint(*client.getsockname())
    assert {drop[:3] for drop in one.sink.drops} == {("gossip", "forged", sender)}
    dropped = sum(count for *_, count in one.sink.drops)
    assert dropped == 329 - len(one.sink.bodies) >= 70


async def test_a_closed_port_is_evidence_and_the_next_cast_to_another_goes(serve: Any) -> None:
    nobody = Endpoint("127.0.0.1", free_ports(1)[0])
    async with serve() as one, serve() as two:
        one.transport.cast(nobody, "gossip", b"x")
        one.transport.cast(two.gossip, "gossip", b"y")  # the error of the first is pending at the socket
        await two.sink.until(lambda: two.sink.bodies == [b"y"])
        await one.sink.until(lambda: bool(one.sink.evidence))
        assert one.sink.evidence == [(nobody, "refused")]


async def test_evidence_names_the_peer_as_the_caster_did(serve: Any) -> None:
    nobody = Endpoint("localhost", free_ports(1)[0])
    async with serve() as one:
        one.transport.cast(nobody, "gossip", b"x")
        await one.sink.until(lambda: bool(one.sink.evidence))
        assert one.sink.evidence == [(nobody, "refused")]


@needs_ipv6
@pytest.mark.parametrize(("listen", "peer"), [("::1", "::1"), ("::", "127.0.0.1"), ("::", "::1")])
async def test_a_closed_port_is_evidence_over_ipv6_too(serve: Any, listen: str, peer: str) -> None:
    nobody = Endpoint(peer, free_ports(1)[0])
    async with serve({"gossip": Endpoint(listen, 0)}) as one:
        one.transport.cast(nobody, "gossip", b"x")
        await one.sink.until(lambda: bool(one.sink.evidence))
        assert one.sink.evidence == [(nobody, "refused")]


@pytest.mark.usefixtures("virtual_clock")
async def test_a_refused_peer_is_reported_once_and_others_are_still_heard(serve: Any) -> None:
    nobody = Endpoint("127.0.0.1", free_ports(1)[0])
    async with serve() as one, serve() as two:
        for _ in range(100):
            one.transport.cast(nobody, "gossip", b"x")
        await one.sink.until(lambda: bool(one.sink.evidence))
        await anyio.wait_all_tasks_blocked()
        assert one.sink.evidence == [(nobody, "refused")]
        two.transport.cast(one.gossip, "gossip", b"still heard")
        await one.sink.until(lambda: one.sink.bodies == [b"still heard"])


async def test_a_port_is_not_deaf_if_a_datagram_and_a_refusal_come_together(serve: Any) -> None:
    """And another cast has met the error of the refusal first: libuv stops watching a socket with an error."""
    nobody = Endpoint("127.0.0.1", free_ports(1)[0])
    async with serve() as one, serve() as two:
        one.transport.cast(nobody, "gossip", b"x")
        one.transport.cast(two.gossip, "gossip", b"y")
        two.transport.cast(one.gossip, "gossip", b"with the refusal")
        await one.sink.until(lambda: one.sink.bodies == [b"with the refusal"])
        await anyio.wait_all_tasks_blocked()
        two.transport.cast(one.gossip, "gossip", b"later")
        await one.sink.until(lambda: one.sink.bodies[1:] == [b"later"])
        assert one.sink.evidence == [(nobody, "refused")]


async def test_after_an_error_and_then_alone_the_system_is_asked_what_it_was(
    serve: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To ask each time would cost a call for each datagram."""
    errors, asked = [ConnectionRefusedError()], []

    class Bound(socket.socket):
        def recvfrom(self, *arguments: Any) -> Any:
            try:
                return super().recvfrom(*arguments)
            except BlockingIOError as empty:
                raise errors.pop() if errors else empty from None

        def recvmsg(self, *arguments: Any) -> Any:
            asked.append(arguments)
            return super().recvmsg(*arguments)

    def bound_socket(family: int, kind: int, address: Any) -> socket.socket:
        made = bind(family, kind, address)
        if kind == socket.SOCK_DGRAM:
            made = Bound(fileno=made.detach())
            made.setblocking(False)
        return made

    bind = sockets.bound_socket
    monkeypatch.setattr(sockets, "bound_socket", bound_socket)
    async with serve() as one, serve() as two:
        for frame in (b"1", b"2", b"3"):
            two.transport.cast(one.gossip, "gossip", frame)
            await one.sink.until(lambda frame=frame: one.sink.bodies[-1:] == [frame])
            assert len(asked) == 1
        one.transport._datagrams["gossip"]._receive()
        assert len(asked) == 2, "if no datagram woke it, an error did"


@pytest.mark.parametrize(
    ("to", "frame", "counted"),
    [
        (Endpoint("127.0.0.1", 9), b"x" * (DATAGRAM_BYTES_MAX + 1), "dropped_out_too_big"),
        (Endpoint("127.0.0.1", 9), b"", "dropped_out_empty"),
        (Endpoint("127.0.0.1", 0), b"x", "dropped_out_unresolved"),
        (Endpoint("127.0.0.1", 70_000), b"x", "dropped_out_unresolved"),
        (Endpoint("127.0.0.1", -1), b"x", "dropped_out_unresolved"),
        (Endpoint("a\0b", 9), b"x", "dropped_out_unresolved"),
        (Endpoint("x" * 70, 9), b"x", "dropped_out_unresolved"),
        (Endpoint("no-such-host.invalid", 9), b"x", "dropped_out_unresolved"),
        (Endpoint("::1", 9), b"x", "dropped_out_unresolved"),
        (Endpoint("255.255.255.255", 9), b"x", "dropped_out_send_failed"),  # the socket may not broadcast
    ],
)
async def test_a_cast_that_cannot_go_is_dropped_and_counted(
    serve: Any, wait_until: Any, to: Endpoint, frame: bytes, counted: str
) -> None:
    async with serve() as one:
        one.transport.cast(to, "gossip", frame)

        async def is_counted() -> bool:
            return bool(one.transport.stats().get(counted) == 1)

        await wait_until(is_counted)
        one.transport.cast(one.gossip, "gossip", b"fine")
        await one.sink.until(lambda: one.sink.bodies == [b"fine"])
        assert one.transport.stats()["datagrams_out"] == 1


async def test_a_port_hears_on_after_an_error_where_the_system_does_not_tell_which_peer_it_was(
    serve: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(socket, "MSG_ERRQUEUE", raising=False)
    async with serve() as one:
        for frame in (b"1", b"2"):
            one.transport.cast(Endpoint("255.255.255.255", 9), "gossip", b"fails")
            one.transport.cast(one.gossip, "gossip", frame)
            await one.sink.until(lambda frame=frame: one.sink.bodies[-1:] == [frame])
        assert one.sink.evidence == []


async def test_a_cast_on_a_plane_that_is_not_served_is_counted(serve: Any) -> None:
    async with serve() as one:
        one.transport.cast(one.gossip, "routing", b"x")
        assert one.transport.stats()["dropped_out_not_listening"] == 1


async def test_a_flood_to_names_that_do_not_resolve_is_bounded(
    serve: Any, wait_until: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.datagrams.RESOLUTIONS_MAX", 2)
    async with serve() as one:
        for index in range(50):
            for _ in range(10):
                one.transport.cast(Endpoint(f"host{index}.invalid", 9), "gossip", b"x")
        assert one.transport.stats()["dropped_out_unresolved"] == 500 - 2 * 4  # the rest wait for an answer

        async def all_dropped() -> bool:
            return bool(one.transport.stats()["dropped_out_unresolved"] == 500)

        await wait_until(all_dropped)


@pytest.mark.slow
async def test_a_name_that_moves_is_followed_and_one_without_an_answer_keeps_its_last_address(
    serve: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serve() as one, serve() as two, serve() as three:
        places = {"hub": two.gossip}

        async def resolve(to: Endpoint, family: int, kind: int) -> list[Address]:
            if to.host not in places:
                raise OSError("no name server answers")
            return [Address(family, tuple(places[to.host]))]

        async def cast(frame: bytes) -> None:
            one.transport.cast(Endpoint("hub", 1), "gossip", frame)
            await anyio.wait_all_tasks_blocked()

        monkeypatch.setattr("mpreg_transport_tcp.datagrams.resolve", resolve)
        monkeypatch.setattr("mpreg_transport_tcp.datagrams.NAME_TTL_S", 0)
        await cast(b"1")
        places["hub"] = three.gossip
        await cast(b"2")  # goes to the old address at once, and has the name looked up
        await cast(b"3")
        del places["hub"]
        await cast(b"4")
        await cast(b"5")
        await two.sink.until(lambda: two.sink.bodies == [b"1", b"2"])
        await three.sink.until(lambda: three.sink.bodies == [b"3", b"4", b"5"])
        assert one.transport._datagrams["gossip"]._named == {tuple(three.gossip): Endpoint("hub", 1)}


async def test_many_peers_do_not_fill_the_table_of_addresses(serve: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.datagrams.ADDRESSES_MAX", 3)
    async with serve() as one, serve() as two:
        for port in (*range(1, 9), two.gossip.port):
            one.transport.cast(Endpoint("127.0.0.1", port), "gossip", b"x")
        table = one.transport._datagrams["gossip"]
        assert len(table._resolved) == len(table._named) == 3
        await one.sink.until(lambda: (Endpoint("127.0.0.1", 1), "refused") in one.sink.evidence)  # it was forgotten
        await two.sink.until(lambda: two.sink.bodies == [b"x"])
