"""A call that waited for a hub asks that hub for no more time than its caller has left."""

from types import SimpleNamespace

import pytest

from mpreg_client.connection import pending_calls as waiting
from mpreg_client.wire.frames import ClientRequest, Done, Offer, Publish


def test_the_first_answer_to_a_call_counts():
    told = []
    call = waiting.PendingCall(
        SimpleNamespace(done=lambda: bool(told), set_result=told.append),
        Offer(1, "s"),
        again=True,
        begun_s=waiting.time.monotonic(),
    )
    for answer in (Done(1, id="first"), None, Done(1, id="late")):
        call.end(answer)
    assert (call.is_over, call.answer.id, told) == (True, "first", [None])


@pytest.mark.parametrize(
    ("message", "at_once", "after_3_s", "after_9_s"),
    [
        (
            ClientRequest(1, "s", b"1", 5_000),
            ClientRequest(1, "s", b"1", 5_000),
            ClientRequest(1, "s", b"1", 2_000),
            ClientRequest(1, "s", b"1", 1),
        ),
        (
            Publish(1, "t", b"1", True, wait_ms=5_000),
            Publish(1, "t", b"1", True, wait_ms=5_000),
            Publish(1, "t", b"1", True, wait_ms=2_000),
            Publish(1, "t", b"1", True, wait_ms=0),
        ),
        (Offer(1, "s"), Offer(1, "s"), Offer(1, "s"), Offer(1, "s")),
    ],
)
def test_each_next_hub_has_the_time_that_is_left(monkeypatch, message, at_once, after_3_s, after_9_s):
    clock = SimpleNamespace(now_s=100.0)
    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    sent = []
    call = waiting.PendingCall(None, message, again=True, begun_s=waiting.time.monotonic())
    for clock.now_s in (100.0, 103.0, 109.0):
        call.send(SimpleNamespace(put=sent.append, hub_time_ns=lambda *_: 0))
    assert sent == [at_once, after_3_s, after_9_s]
