"""`fair-shares` shares slots between callers, and keeps mpreg's contract."""

from collections import Counter

import pytest

from mpreg_balancer_fair_shares import CLAIMS_MAX, KEEP_NS, SPEC, Options
from mpreg_testkit import FakeCall, FakeCandidate, FakeRequest, balancer_context

FREE = (FakeCandidate("a"),)


def balancer(*holders, **weights):
    """Return a balancer at which each of `holders` has one more slot."""
    machine = SPEC.create(balancer_context(), Options(weights=weights))
    for caller in holders:
        machine.on_start(0, call_of(FakeRequest(caller=caller)))
    return machine


def call_of(request):
    return FakeCall(request=request, candidate_id="a")


@pytest.mark.parametrize(("weights", "expected"), [({}, {"ann": 6, "bob": 6}), ({"bob": 3}, {"ann": 3, "bob": 9})])
def test_waiting_callers_get_slots_by_their_weights_whoever_is_asked_first(weights, expected):
    machine, slots = balancer(**weights), Counter()
    waiting = [FakeRequest(id=f"{caller}-{n}", caller=caller) for caller in ("ann", "bob") for n in range(12)]
    for request in waiting:
        machine.rank(0, request)
    for _ in range(12):
        waiting.remove(request := next(it for it in waiting if machine.choose(0, it, FREE)))
        machine.on_start(0, call_of(request))
        slots[request.caller] += 1
    assert slots == expected


def test_a_caller_takes_all_slots_once_nobody_else_waits():
    machine, quiet = balancer("flood", "flood"), FakeRequest(id="1", caller="quiet")
    machine.rank(0, quiet)
    assert machine.choose(0, FakeRequest(caller="flood"), FREE) is None
    machine.on_start(0, call_of(quiet))
    assert machine.choose(0, FakeRequest(caller="flood"), FREE) is FREE[0]


def test_a_slot_is_kept_only_briefly_for_a_request_that_has_left():
    machine = balancer("flood")
    machine.rank(0, FakeRequest(caller="gone"))
    assert [machine.choose(it, FakeRequest(caller="flood"), FREE) for it in (0, KEEP_NS)] == [None, FREE[0]]


def test_a_claim_does_not_expire_while_no_slot_is_free():
    machine, flood = balancer("flood"), FakeRequest(caller="flood")
    machine.rank(0, FakeRequest(caller="quiet"))
    assert machine.choose(0, flood, (FakeCandidate("a", state="full"),)) is None
    assert machine.choose(KEEP_NS, flood, FREE) is None


def test_an_ended_call_no_longer_counts():
    machine = balancer("ann")
    machine.rank(0, FakeRequest(caller="bob"))
    machine.on_end(0, call_of(FakeRequest(caller="ann")), "ok")
    assert machine.choose(0, FakeRequest(caller="ann"), FREE) is FREE[0]


def test_a_higher_priority_goes_before_a_smaller_share():
    machine, urgent = balancer("flood"), FakeRequest(caller="flood", priority=1)
    assert machine.rank(0, urgent) < machine.rank(0, FakeRequest(caller="quiet"))
    assert machine.choose(0, urgent, FREE) is FREE[0]


def test_the_oldest_of_too_many_waiting_callers_is_forgotten():
    others = [f"caller-{n}" for n in range(CLAIMS_MAX)]
    machine = balancer(*others)
    for caller in ("oldest", *others):
        machine.rank(0, FakeRequest(caller=caller))
    assert machine.choose(0, FakeRequest(caller=others[0]), FREE) is FREE[0]


def test_it_takes_the_nearest_free_candidate_with_the_fewest_calls_unless_there_is_a_key():
    full, busy, quiet = (
        FakeCandidate("a", state="full"),
        FakeCandidate("b", in_flight=2),
        FakeCandidate("c", in_flight=1),
    )
    candidates = full, busy, quiet, FakeCandidate("far", level=2)
    assert [balancer().choose(0, FakeRequest(key=key), candidates) for key in (0, 7)] == [quiet, busy]


def test_it_conforms(mpreg_conformance):
    mpreg_conformance(SPEC, Options())
