"""Eviction at the connection limit, and fair sharing of the permits for requests."""

from collections import Counter
from contextlib import ExitStack

import pytest

from mpreg_admin_http.asgi.concurrency import ConcurrencyLimiter
from mpreg_admin_http.server.connections import Connections
from mpreg_core import OverloadedError


def test_the_longest_quiet_connection_of_the_largest_holder_makes_room():
    ended, counted = [], Counter()
    connections = Connections(5, counted)
    with ExitStack() as held:
        for address in [("friend", 1), ("crowd", 1), ("crowd", 2), ("crowd", 3), ("crowd", 4)]:
            held.enter_context(connections.hold(address, lambda address=address: ended.append(address)))
        connections.on_request(("crowd", 1))
        held.enter_context(connections.hold(("friend", 2), lambda: None))
        assert ended == [("crowd", 2)]
        connections.on_response_complete(("crowd", 1))
        held.enter_context(connections.hold(("friend", 3), lambda: None))
        assert ended == [("crowd", 2), ("crowd", 3)]
        assert counted == {("mpreg_http_connections_dropped_total", ()): 2}
    assert len(connections) == 0


def test_a_connection_with_a_request_is_not_ended():
    connections = Connections(1)
    with connections.hold(("a", 1), lambda: pytest.fail("it was ended")):
        connections.on_request(("a", 1))
        with connections.hold(("b", 1), lambda: None):
            assert len(connections) == 2


def test_if_none_is_quiet_the_longest_unread_connection_makes_room_and_else_the_new_one_ends():
    connections, ended = Connections(3), []
    with ExitStack() as held:
        for address in [("a", 1), ("a", 2), ("a", 3)]:
            held.enter_context(connections.hold(address, lambda address=address: ended.append(address)))
            connections.on_request(address)
        for address in [("a", 2), ("a", 1), ("a", 3)]:
            connections.on_sending(address)
        connections.on_sent(("a", 3))
        for port in (1, 2, 3):
            new = ("b", port)
            held.enter_context(connections.hold(new, lambda new=new: ended.append(new)))
            connections.on_request(new)
        assert ended == [("a", 2), ("a", 1), ("b", 3)]
    assert not connections._stalled


def test_an_address_may_come_again_before_its_last_connection_has_ended():
    connections, ended = Connections(2), []
    first, second = (connections.hold(("a", 1), lambda name=name: ended.append(name)) for name in ("first", "second"))
    first.__enter__()
    with second:
        first.__exit__(None, None, None)
        assert len(connections) == 1
        connections.evict()
        assert ended == ["second"]
    assert len(connections) == 0


def test_each_caller_leaves_as_many_places_as_it_takes():
    limiter = ConcurrencyLimiter(12)
    for _ in range(2):  # places that were given back can be taken again
        with ExitStack() as taken:
            for caller, limit in [("a", 6), ("b", 3), ("c", 2)]:
                for _ in range(limit):
                    taken.enter_context(limiter.acquire(caller))
                with pytest.raises(OverloadedError, match=f"{limit} requests of '{caller}' are in flight"):
                    taken.enter_context(limiter.acquire(caller))
            taken.enter_context(limiter.acquire("d"))
            with pytest.raises(OverloadedError, match="12 requests are in flight at this node"):
                taken.enter_context(limiter.acquire("e"))


def test_who_gives_one_place_back_still_has_the_others():
    limiter = ConcurrencyLimiter(8)
    with ExitStack() as taken:
        for _ in range(3):
            taken.enter_context(limiter.acquire("a"))
        with limiter.acquire("a"):
            pass
        taken.enter_context(limiter.acquire("a"))
        with pytest.raises(OverloadedError, match="4 requests of 'a' are in flight"):
            taken.enter_context(limiter.acquire("a"))
    assert not limiter._in_flight, "no caller is remembered"


def test_a_place_is_free_again_after_an_error():
    limiter = ConcurrencyLimiter(2)
    for _ in range(3):
        with pytest.raises(RuntimeError), limiter.acquire("a"):
            raise RuntimeError
    with limiter.acquire("a"):
        pass


def test_hung_services_leave_their_caller_permits_for_others_and_for_its_leases():
    limiter = ConcurrencyLimiter(20)
    for service, share in (("hung", 10), ("other", 5), ("third", 1), ("", 2)):
        for _ in range(share):
            limiter.acquire("a", service)
        with pytest.raises(OverloadedError):
            limiter.acquire("a", service)
