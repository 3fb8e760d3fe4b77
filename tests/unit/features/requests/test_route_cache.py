"""A hub does the same with and without its route cache, whatever happens to the requests."""

from random import Random

import pytest
from played import ME
from played_requests import RequestHub, attempts_in, random_input
from sessions import become

from mpreg_client.wire.frames import Answer, ClientRequest, Handled
from mpreg_client.wire.selectors import Selector
from mpreg_core.api.identity import Identity
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.state import endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL


class Hub(RequestHub):
    def warm(self, service="own"):
        """Send requests until one takes a cached route, and give where it went."""
        for number in (1, 2):
            ((to, message),) = self.says(ME, ClientRequest(number, service, b"1", 5000))
        assert self.has_hit()
        return to, message

    def has_hit(self):
        return any(route.picked for route in self.core.requests.locator._routes.values())


class NoCache(dict):
    def __setitem__(self, key, value):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_hub_sends_and_reports_the_same_with_and_without_it(federation, seed):
    cached, plain = Hub(federation), Hub(federation)
    plain.core.requests.locator._routes, plain.core.requests.locator._routes_until_ns = NoCache(), NEVER_NS
    rng, sent, hits = Random(seed), [], 0
    for number in range(1_500):
        act = random_input(rng, number, sent, error_share=(0.02, 0.2)[seed % 2])
        done = act(cached)
        assert done == act(plain)
        assert len(cached.core.requests) == len(plain.core.requests)
        sent += attempts_in(done)
        hits += cached.has_hit()
    assert hits > 1_000
    assert cached.passes(1600) == plain.passes(1600)
    assert cached.core.state.counters == plain.core.state.counters
    backends = [it for each in cached.core.requests._breakers.services.values() for it in each.backends.values()]
    assert (len(cached.core.requests), {backend.active for backend in backends}) == (0, {0})
    assert not any(session.calls or session.requests for session in cached.core.clients.sessions.values())


def answers(done):
    return {it.number: (it.code, it.delivered) for _, it in done if isinstance(it, Answer)}


@pytest.mark.slow
def test_a_request_ends_with_the_client_that_runs_it(federation):
    hub = Hub(federation)
    server, _ = hub.warm()
    assert answers(hub.seen(hub.core.on_closed(hub.now_ns, server)))[2] == ("unavailable", True)


@pytest.mark.slow
def test_a_request_ends_with_the_connection_to_its_next_hop(federation):
    hub = Hub(federation)
    to, _ = hub.warm("pay")
    assert answers(hub.loses(to.host))[2] == ("no_route", True)


@pytest.mark.slow
def test_a_request_that_was_never_sent_goes_elsewhere(federation):
    hub = Hub(federation)
    to, frame = hub.warm("pay")
    sent = FrameEncoder(REQUEST_CHANNEL, "l-us-1").encode(frame)
    ((other, again),) = hub.seen(hub.core.on_unsent(hub.now_ns, to, sent))
    assert again.id == frame.id
    assert other == endpoint_of(hub.core.state.address_of("a" if to.host == "b" else "b"), "routing")


@pytest.mark.slow
def test_only_the_client_that_was_called_can_answer(federation):
    hub = Hub(federation)
    server, call = hub.warm()
    assert hub.says(ME, Handled(call.call, "", b"2")) == []
    assert answers(hub.says(server, Handled(call.call, "", b"2"))) == {2: ("", True)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "expires_ms", "code"), [("viewer", 0, "forbidden"), ("operator", 1, "unauthenticated")]
)
def test_a_cached_route_gives_no_access(federation, role, expires_ms, code):
    hub = Hub(federation)
    hub.warm()
    session = hub.core.clients.sessions[ME]
    become(session, Identity("eye", role, expires_ms))
    assert answers(hub.says(ME, ClientRequest(3, "own", b"1", 5000))) == {3: (code, False)}


@pytest.mark.slow
def test_a_hub_that_drains_finishes_its_requests_and_takes_no_more(federation):
    hub = Hub(federation)
    server, call = hub.warm()
    hub.core.drain(hub.now_ns)
    assert len(hub.core.requests) == 2
    assert answers(hub.says(ME, ClientRequest(3, "own", b"1", 5000))) == {3: ("unavailable", False)}
    assert answers(hub.says(server, Handled(call.call, "", b"2"))) == {2: ("", True)}


@pytest.mark.slow
def test_the_limit_of_a_host_counts_its_requests_too(federation, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.requests.lifecycle.admission.REQUESTS_PENDING_MAX", 80)
    hub = Hub(federation)
    done = hub.says(ME, *(ClientRequest(number, "own", b"1", 5000) for number in range(50)))
    assert answers(done) == dict.fromkeys(range(40, 50), ("overloaded", False))


def test_all_keys_share_one_cached_route_and_go_where_they_would_without_it(federation):
    cached, plain = Hub(federation), Hub(federation)
    plain.core.requests.locator._routes, plain.core.requests.locator._routes_until_ns = NoCache(), NEVER_NS
    called = set()
    for number in range(1, 13):
        request = ClientRequest(number, "own", b"1", 5000, selector=Selector(key=number))
        ((server, call),) = cached.says(ME, request)
        assert plain.says(ME, request) == [(server, call)]
        called.add(server)
    assert len(called) > 1
    assert len(cached.core.requests.locator._routes) == 1
