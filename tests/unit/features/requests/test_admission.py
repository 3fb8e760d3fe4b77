"""The places for requests: bounded for each node, and shared among the hosts that ask."""

import gc
import weakref
from random import Random

import pytest
from msgspec import structs
from played import Desk

from mpreg_core.limits import HOPS_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS
from mpreg_node.features.requests.lifecycle import admission as room
from mpreg_node.features.requests.lifecycle.admission import AdmissionControl
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, RequestFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import HOP_RESERVE_NS
from mpreg_node.kernel.timers import STALE_MAX


def arriving(id="x", **more):
    fields = {"service": "pay", "payload": b"1", "path": ("r-us",), "hops_left": 3, "budget_ms": 500}
    return RequestFrame(id=id, **{**fields, **more})


def pending(id, host, **more):
    frame = arriving(id, **more)
    return PendingRequest(id, frame.flow(), frame.envelope(), frame.path, 0, 1_000, host=host)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hosts", "taken"),
    [
        (["a"], {"a": 6}),
        (["a", "b"], {"a": 4, "b": 4}),
        (["a", "b", "c"], {"a": 3, "b": 3, "c": 3}),
        ([""], {"": 12}),  # the node's own program
    ],
)
def test_hosts_that_ask_for_all_places_leave_one_share_free(monkeypatch, hosts, taken):
    monkeypatch.setattr(room, "REQUESTS_PENDING_MAX", 12)
    places = AdmissionControl(list)
    for turn in range(20):
        for host in hosts:
            places.enter(pending(f"{host}{turn}", host))
    assert {host: sum(each.host == host for each in places) for host in hosts} == taken


def test_a_host_that_watches_all_it_can_leaves_room_for_the_watches_and_locks_of_others(monkeypatch):
    monkeypatch.setattr(room, "WATCHES_WAITING_MAX", 4)
    places = AdmissionControl(list)

    def enter(id, host, service):
        return places.enter(pending(id, host, service=service))

    assert [enter(f"{number}", "a", "mpreg.watch") for number in range(2)] == ["", ""]
    refused = "2 blocking queries from a are open here, which is the limit per host"
    for service in ("mpreg.take", "mpreg.events", "mpreg.queues.work"):
        assert enter("2", "a", service) == refused
    assert enter("3", "b", "mpreg.take") == enter("4", "a", "pay") == ""
    for id in ("0", "1", "3", "4"):
        places.leave(places.pending[id])
    assert (places._waits, places._shares) == (0, {})


@pytest.mark.slow
def test_a_host_with_large_requests_leaves_as_many_bytes_free_as_it_takes_and_gets_them_back(monkeypatch):
    monkeypatch.setattr(room, "REQUESTS_BYTES_MAX", 1_000)
    places = AdmissionControl(list)

    def enter(id, host, size):
        return places.enter(pending(id, host, payload=bytes(size)))

    assert [enter(str(number), "a", 200) for number in range(3)] == ["", "", ""]
    assert enter("3", "a", 200) == "requests from a hold 600 bytes here, which is the limit per host"
    assert enter("4", "b", 200) == enter("own", "", 5_000) == ""
    places.leave(places.pending["0"])
    places.leave(places.pending["1"])
    assert enter("5", "a", 200) == ""
    for id in ("2", "4", "5", "own"):
        places.leave(places.pending[id])
    assert places._bytes == 0


@pytest.mark.slow
def test_a_neighbour_that_takes_all_it_can_leaves_room_for_others_and_gets_its_places_back(desk, monkeypatch):
    monkeypatch.setattr(room, "REQUESTS_PENDING_MAX", 4)
    for id in ("1", "2"):
        assert [to for to, _ in desk.is_asked("liar", arriving(id))] != ["r-us"]
    # It signs as another node, on another connection.
    ((to, refused),) = desk.is_asked("r-us", arriving("3"), host="liar")
    assert (to, refused.code, refused.delivered) == ("r-us", "overloaded", False)
    assert refused.message == "2 requests from liar are in flight here, which is the limit per host"
    assert refused.retry_after_ms > 0
    assert [frame.id for _, frame in desk.is_asked("r-us", arriving("4"))] == ["4"]
    desk.does(lambda requests: requests.on_cancel("liar", CancelFrame("1")))
    assert [frame.id for _, frame in desk.is_asked("liar", arriving("5"))] == ["5"]


@pytest.mark.slow
def test_a_neighbour_cannot_give_a_request_more_time_or_hops_than_a_caller_can(desk):
    ((_, sent),) = desk.is_asked("r-us", arriving(budget_ms=1 << 62, hops_left=1 << 62))
    assert sent.budget_ms == REQUEST_TIMEOUT_S_MAX * MS_PER_S - HOP_RESERVE_NS // NS_PER_MS
    assert sent.hops_left == HOPS_MAX - 1


@pytest.mark.slow
def test_requests_that_are_cancelled_at_once_leave_no_more_than_a_bound(monkeypatch):
    """Each may have 300 seconds, and a member can send and cancel thousands in a second, also under one id."""
    monkeypatch.setattr(room, "REQUESTS_PENDING_MAX", 10)
    places = AdmissionControl(list)
    for turn in range(1_000):
        places.enter(one := pending(f"{turn % 7}", "a"))
        places.schedule(one, 1_000)
        if turn != 999:
            places.leave(places.pending[f"{turn % 7}"])
    assert len(places._timers._heap) <= 2 * 10 + STALE_MAX
    assert [each.id for each in places.due(1_000)] == ["5"]


@pytest.mark.slow
def test_a_request_under_an_id_that_another_host_guessed_takes_its_place(desk):
    guessed = desk.core.requests.new_id()[:-1] + "2"
    desk.is_asked("r-us", arriving(guessed), host="liar")
    desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", 10**9))
    places = desk.core.requests.admission
    assert [(each.id, each.previous) for each in places] == [(guessed, None)]
    assert (places._shares, places._bytes) == ({}, 0)


def test_a_second_way_after_the_end_of_a_request_is_not_waited_for():
    """Else a time far away stays in the queue for ever."""
    places, one = AdmissionControl(list), pending("1", "a")
    assert not places.enter(one)
    places.schedule(one, 1 << 62)
    assert not places.enter(pending("2", "a"))
    places.leave(places.pending["1"])
    assert [each.id for each in places.due(1_000)] == ["2"]
    assert places.due_ns == NEVER_NS


@pytest.mark.slow
@pytest.mark.usefixtures("monkeypatch")  # with it, `restored` keeps nothing of this federation for later tests
def test_a_request_in_flight_does_not_keep_a_dropped_node_alive(federation):
    desk = Desk(federation)
    desk.tell = lambda outcome, core=desk.core: None
    desk.asks()
    core = weakref.ref(desk.core)
    desk = Desk(federation)  # the simulator keeps its latest world
    gc.collect()
    assert core() is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_it_admits_what_a_recount_of_all_requests_would(monkeypatch, seed):
    for limit, value in (("REQUESTS_PENDING_MAX", 12), ("REQUESTS_BYTES_MAX", 100), ("WATCHES_WAITING_MAX", 4)):
        monkeypatch.setattr(room, limit, value)
    rng, places = Random(seed), AdmissionControl(list)
    for number in range(2_000):
        while places and rng.random() < 0.42:
            places.leave(rng.choice([*places]))
        host, size = rng.choice(("a", "a", "a", "b", "")), rng.choice((0, 1, 30))
        service = rng.choices(("pay", "mpreg.watch"), (8, 1))[0]
        recount = AdmissionControl(list)
        recount.pending.update({it.id: structs.replace(it, is_indexed=False) for it in places})
        recount._bytes = sum(len(it.envelope.payload) for it in places if it.host)
        new = pending(f"{number}", host, service=service, payload=bytes(size), client=rng.choice("xy"))
        assert places.enter(new) == recount._objection(new, size if host else 0)
        assert len(places) <= 18
        assert places._bytes <= 100


def fill(places, host, **more):
    """Return how many requests were admitted before the first refusal."""
    before = len(places)
    while not places.enter(pending(f"{len(places)}", host, **more)):
        pass
    return len(places) - before


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 200_000])
@pytest.mark.parametrize(
    "noise",
    [
        [("a", "noisy", "hung")],
        [("", "", "hung")],
        [("a", "noisy", f"hung-{n}") for n in range(30)],
        [("a", f"noisy-{n}", "hung") for n in range(30)],
        [("a", f"noisy-{n}", f"hung-{n}") for n in range(6)],
        [(host, "noisy", "hung") for host in "abcdefgh"],
    ],
)
def test_hung_services_and_their_callers_leave_room_for_neighbours(noise, size):
    places, payload = AdmissionControl(list), bytes(size)
    taken = [fill(places, host, client=client, service=service, payload=payload) for host, client, service in noise]
    assert taken[0] >= min(room.REQUESTS_PENDING_MAX, room.REQUESTS_BYTES_MAX // size) // 2
    assert fill(places, "a", client="quiet", payload=bytes(1_000)) >= 100


@pytest.mark.slow
@pytest.mark.parametrize("host", ["a", ""])
@pytest.mark.parametrize("other", [{"service": "login"}, {"client": "quiet"}, {"path": ("l-2", "r-us")}])
def test_another_service_of_the_caller_and_another_caller_of_the_service_are_admitted(host, other):
    places = AdmissionControl(list)
    fill(places, host)
    assert fill(places, host, **other) >= 500


@pytest.mark.slow
def test_a_host_is_bounded_under_any_names_and_still_renews_its_leases():
    places = AdmissionControl(list)
    for name in range(100):
        fill(places, "a", client=f"{name}", service=f"{name}")
    assert len(places) <= room.REQUESTS_PENDING_MAX * 6 // 7
    assert [fill(places, "a", service=it) for it in ("pay", "mpreg.echo", "mpreg.renew")] == [0, 250, 250]
    for each in [*places]:
        places.leave(each)
    assert not any((places._shares, *places._urgent.values()))
