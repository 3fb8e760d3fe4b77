"""The life of a request at one node, step by step: its ways open and fail, it comes again, it ends once."""

import pytest

from mpreg_core.limits import DEDUPE_BYTES_MAX, DEDUPE_IDS_MAX, ERROR_CHARACTERS_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.features.requests.lifecycle.replies import OVERHEAD_BYTES, size_of


@pytest.mark.slow
@pytest.mark.parametrize("lost", [0, 1], ids=["the first", "the second"])
@pytest.mark.parametrize("how", ["unreachable", "gone", "refuses", "not_found", "budget_spent"])
def test_when_one_way_of_a_hedged_request_fails_the_other_one_still_brings_the_answer(desk, lost, how):
    id, *ways = desk.asks(idempotent=True, hedge_ns=50 * NS_PER_MS)
    assert [to for to, _ in desk.later(60)] == [ways[1]]
    failed, left = ways[lost], ways[1 - lost]
    if how == "unreachable":
        assert desk.loses(failed) == []
    elif how == "gone":
        assert desk.does(lambda requests: requests.on_gone(failed)) == []
    elif how == "refuses":
        assert desk.hears(failed, id, "unavailable") == []
    else:
        assert desk.hears(failed, id, how, delivered=False) == []
    ((to, reply),) = desk.hears(left, id)
    assert (to, reply.code, reply.payload) == ("caller", "", b"2")
    assert len(desk.core.requests) == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
def test_a_request_goes_to_another_instance_if_the_chosen_one_no_longer_serves_it(desk, has_run):
    id, first, second = desk.asks()
    ((to, _),) = desk.hears(first, id, "not_found", delivered=has_run)
    assert to == ("caller" if has_run else second)


@pytest.mark.slow
@pytest.mark.parametrize("given", [1, "yes", 0, None])
def test_a_program_of_the_node_may_give_any_truth_value_as_idempotent(desk, given):
    ((_, frame),) = desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", NS_PER_S, idempotent=given))
    assert frame.idempotent is bool(given)


@pytest.mark.slow
def test_when_both_ways_failed_the_caller_is_told_once(desk):
    id, first, second = desk.asks(idempotent=True, hedge_ns=50 * NS_PER_MS)
    desk.later(60)
    assert desk.loses(first) == []
    ((_, reply),) = desk.refuses(second, id)
    assert (reply.code, reply.delivered) == ("no_route", True), "it may have run where the first way led"


@pytest.mark.slow
def test_a_caller_that_waits_no_longer_calls_off_both_ways_of_a_hedged_request(desk):
    id, *ways = desk.asks(idempotent=True, hedge_ns=50 * NS_PER_MS)
    desk.later(60)
    assert desk.does(lambda requests: requests.cancel(id)) == [(way, CancelFrame(id)) for way in ways]


@pytest.mark.slow
def test_what_may_have_run_at_a_lost_node_is_not_called_undelivered_because_the_next_try_was_refused(desk):
    id, first, second = desk.asks(idempotent=True)
    assert [to for to, _ in desk.loses(first)] == [second]
    assert desk.refuses(second, id) == [], "the lost service may come back in time"
    ((_, reply),) = desk.later(1_000)
    assert (reply.code, reply.delivered) == ("timeout", True)
    assert f"an earlier attempt may have run: {first} cannot be reached" in reply.message


@pytest.mark.slow
def test_a_caller_is_told_of_the_first_try_that_may_have_run(desk):
    _, first, second = desk.asks(idempotent=True)
    for node in (first, second, "r-us"):
        desk.loses(node)
    ((_, reply),) = desk.later(1_000)
    assert f"an earlier attempt may have run: {first} cannot be reached" in reply.message


@pytest.mark.slow
def test_what_certainly_did_not_run_goes_elsewhere_and_what_may_have_run_does_not(desk):
    id, first, second = desk.asks()
    assert [to for to, _ in desk.hears(first, id, "unavailable", delivered=False)] == [second]
    ((to, reply),) = desk.loses(second)
    assert (to, reply.code, reply.delivered) == ("caller", "no_route", True)


@pytest.mark.slow
@pytest.mark.parametrize("code", ["unavailable", "overloaded"])
def test_what_a_node_says_about_itself_is_told_at_once(desk, code):
    """A full hub refuses a cluster: nobody else can register it there, and it makes no sense to wait."""
    for said in ("", code):
        ((to, frame),) = desk.does(
            lambda requests: requests.ask(desk.tell, "mpreg.clusters", b"1", NS_PER_S, node="r-us")
        )
        ((caller, reply),) = desk.hears(to, frame.id, said, delivered=False)
        assert (caller, reply.code, reply.delivered) == ("caller", said, False)


# a request that comes again


def arriving(**more):
    fields = {"id": "x", "service": "mpreg.echo", "payload": b"1", "path": ("a",), "hops_left": 3, "budget_ms": 500}
    return RequestFrame(**{**fields, **more})


def test_a_request_that_comes_again_while_it_runs_does_not_run_twice_and_who_asked_last_is_answered(desk):
    ((to, _),) = desk.is_asked("a", arriving())
    assert to == "handler"
    assert desk.is_asked("a", arriving()) == []
    assert desk.is_asked("b", arriving(path=("a", "b"))) == []
    answered = desk.does(lambda requests: requests.on_handled("x", "", b"2", ""))
    assert [(to, reply.payload) for to, reply in answered] == [("b", b"2")]
    again = desk.is_asked("a", arriving())
    assert [(to, reply.payload) for to, reply in again] == [("a", b"2")]


@pytest.mark.slow
def test_the_second_way_of_a_hedged_request_is_to_end_at_another_place(desk):
    desk.is_asked("a", arriving())
    refused = desk.is_asked("b", arriving(path=("b",), is_hedge=True))
    assert [(to, reply.code, reply.delivered) for to, reply in refused] == [("b", "no_route", False)]
    assert [to for to, _ in desk.does(lambda requests: requests.on_handled("x", "", b"2", ""))] == ["a"]


@pytest.mark.slow
def test_the_second_way_says_that_it_is_one(desk):
    _, _, second = desk.asks(idempotent=True, hedge_ns=50 * NS_PER_MS)
    ((to, frame),) = desk.later(60)
    assert (to, frame.is_hedge) == (second, True)
    for is_second in (False, True):
        ((_, sent),) = desk.is_asked("r-us", arriving(id=f"{is_second}", service="pay", is_hedge=is_second))
        assert sent.is_hedge == is_second, "and so does each node on its way"


@pytest.fixture
def answered(desk):
    return desk.core.requests.answered


def keep(answered, now_ns, reply, until_ns):
    answered.keep(now_ns, reply.id, reply, until_ns, size_of(reply))


def reply_of(number, size=0):
    return ReplyFrame(id=str(number), code="", payload=b"1" * size, where="a", path=("a",))


@pytest.mark.slow
def test_as_many_answers_are_remembered_as_the_limit_says(answered):
    for number in range(DEDUPE_IDS_MAX + 1):
        keep(answered, 0, reply_of(number), until_ns=NS_PER_S)
    assert len(answered) == DEDUPE_IDS_MAX
    assert answered.get(0, "0") is None
    assert answered.get(0, "1") is not None


@pytest.mark.slow
def test_answers_are_remembered_until_their_time_is_up_and_within_a_bound_of_bytes(answered):
    keep(answered, 0, reply_of(1), until_ns=5)
    keep(answered, 4, reply_of(2), until_ns=9)
    assert len(answered) == 2
    assert answered.get(5, "1") is None
    large = DEDUPE_BYTES_MAX // 2 - OVERHEAD_BYTES - len("3a")
    for number in (3, 4, 5):
        keep(answered, 5, reply_of(number, large), until_ns=9)
    assert [answered.get(5, str(number)) is not None for number in (2, 3, 4, 5)] == [False, False, True, True]
    keep(answered, 9, reply_of(6), until_ns=20)
    assert (len(answered), answered._bytes) == (1, OVERHEAD_BYTES + len("6a")), (
        "the next answer makes those go whose time is up"
    )


@pytest.mark.slow
def test_a_node_that_nobody_asks_any_more_forgets_its_answers_all_the_same(desk, answered):
    desk.is_asked("a", arriving())
    desk.does(lambda requests: requests.on_handled("x", "", b"2", ""))
    assert len(answered) == 1
    desk.later(desk.core.state.settings.cleanup_ns // NS_PER_MS)
    assert len(answered) == 0


@pytest.mark.slow
def test_the_texts_of_an_answer_count_as_its_payload_does(desk, answered):
    """Else a member could have a node remember far more than the bound says."""
    desk.is_asked("a", arriving(path=("p" * 200,) * 10))
    desk.does(lambda requests: requests.on_handled("x", "", b"", "m" * 3_000))
    assert answered._bytes >= 5_000
    answered.expire(desk.now_ns + NS_PER_S)
    assert answered._bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("tries", [1, 2])
def test_a_message_that_is_too_long_for_a_frame_is_cut_and_reaches_the_caller(desk, tries):
    """The next node would drop the whole answer, and the caller would wait until the time is up."""
    id, first, second = desk.asks(idempotent=True)
    long = "m" * ERROR_CHARACTERS_MAX
    for node in (first, second)[:tries]:
        reply = ReplyFrame(id=id, code="unavailable", payload=b"", where=node, path=(), message=long, delivered=True)
        desk.does(lambda requests, source=node, reply=reply: requests.on_reply(source, reply))
    *cancels, (_, refusal) = desk.later(1_000)
    assert {it for _, it in cancels} == {CancelFrame(refusal.id)}
    assert len(refusal.message) <= ERROR_CHARACTERS_MAX
    assert refusal.code == "timeout"


@pytest.mark.slow
def test_an_answer_without_room_becomes_a_refusal_that_is_short_whatever_the_answer_held(desk):
    """Else an answer of a member that lies could be smaller than its refusal, and stop the node."""
    to = Endpoint("b", 8084)
    held = ReplyFrame(id="x", code="", payload=b"1", where="a", path=("p" * 200,) * 8, instance="i" * 200)
    ((_, refusal),) = desk.finds_no_room(to, held)
    assert (refusal.code, refusal.delivered, refusal.path, refusal.instance) == ("overloaded", True, ("l-us-1",), "")
    assert desk.finds_no_room(to, refusal) == [], "there is nothing shorter to say"
