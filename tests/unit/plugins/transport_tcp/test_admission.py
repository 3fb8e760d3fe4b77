"""Who has to go when the places for connections, or for half received frames, are taken."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpreg_core.limits import CLIENTS_MAX
from mpreg_transport_tcp.admission import Admission, PartialFrames
from mpreg_transport_tcp.sockets import CONNECTIONS_MAX


@dataclass(eq=False)
class InboundConnection:
    host: str
    is_established: bool = False


def come(admission: Admission[InboundConnection], hosts: str, *, speak: bool = True) -> list[InboundConnection]:
    """Guests of these hosts, a letter each, who all find a place."""
    guests = [InboundConnection(host, speak) for host in hosts]
    assert [admission.enter(guest.host, guest) for guest in guests] == [None] * len(guests)
    return guests


def is_refused(admission: Admission[InboundConnection], host: str) -> bool:
    guest = InboundConnection(host)
    return admission.enter(host, guest) is guest


def test_anyone_may_come_until_half_of_the_places_are_taken() -> None:
    admission: Admission[InboundConnection] = Admission(slots=8, share=2)
    come(admission, "aaaa")
    assert is_refused(admission, "a")


def test_every_other_host_then_still_finds_its_share() -> None:
    admission: Admission[InboundConnection] = Admission(slots=8, share=2)
    come(admission, "aaaabbcc")
    assert all(is_refused(admission, host) for host in "abcd")


def test_a_guest_that_leaves_makes_room_once() -> None:
    admission: Admission[InboundConnection] = Admission(slots=2, share=1)
    first, _ = come(admission, "ab")
    assert is_refused(admission, "c")
    admission.leave(first)
    admission.leave(first)
    come(admission, "c")
    assert is_refused(admission, "a")


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from("abc"), st.booleans()), max_size=40), st.integers(1, 9), st.integers(1, 4))
def test_who_is_let_in_depends_on_the_guests_there_are_alone(
    steps: list[tuple[str, bool]], places: int, share: int
) -> None:
    admission: Admission[InboundConnection] = Admission(places, share)
    there: list[InboundConnection] = []
    for host, comes in steps:
        of_host = [guest for guest in there if guest.host == host]
        if comes:
            is_let_in = len(there) < places and (len(there) < places // 2 or len(of_host) < share)
            guest = InboundConnection(host, is_established=True)
            assert admission.enter(host, guest) is (None if is_let_in else guest)
            there += [guest] * is_let_in
        elif of_host:
            admission.leave(of_host[0])
            there.remove(of_host[0])


def test_the_oldest_guest_of_a_host_that_said_nothing_makes_room_for_another_one_of_it() -> None:
    """So a member behind the address of an attacker still comes in."""
    admission: Admission[InboundConnection] = Admission(slots=8, share=2)
    come(admission, "a")
    speaks_later, silent, _ = come(admission, "aaa", speak=False)
    speaks_later.is_established = True
    member = InboundConnection("a")
    assert admission.enter("a", member) is silent
    member.is_established = True


def test_if_all_places_are_taken_a_guest_that_said_nothing_makes_room_whatever_its_host() -> None:
    admission: Admission[InboundConnection] = Admission(slots=4, share=2)
    come(admission, "ab")
    silent = come(admission, "cd", speak=False)
    assert [admission.enter(host, InboundConnection(host, True)) for host in "ef"] == silent
    assert is_refused(admission, "g")


def test_of_half_frames_the_largest_of_the_host_that_holds_most_has_to_go() -> None:
    halves: PartialFrames[str] = PartialFrames(100)
    assert [halves.hold(*each) for each in (("a1", "a", 30), ("a2", "a", 20), ("b", "b", 40), ("a1", "a", 35))] == [
        None
    ] * 4
    assert halves.hold("b", "b", 46) == "a1"
    assert halves.bytes == 20 + 46
    assert halves.hold("b", "b", 0) is None
    assert halves.hold("a2", "a", 101) == "a2"
    assert halves.bytes == 0


def test_the_transport_has_room_for_the_clients_of_a_hub_and_for_one_that_is_told_the_limit():
    admission = Admission(CONNECTIONS_MAX, 1)
    assert all(admission.admit_client(InboundConnection("a")) for _ in range(CLIENTS_MAX + 1))
