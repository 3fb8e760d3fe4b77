"""The caller's end of a stream, with the test as its hub and its instance."""

import time
from contextlib import asynccontextmanager

import anyio
import pytest
from msgspec import msgpack

from mpreg_client.parts.caller import (
    AFTER_HUB_S,
    AFTER_INSTANCE_S,
    ATTEMPT_S,
    BLOCKED_S,
    MOVES_S,
    PAUSE_S,
    RESUME_S,
    NoItemError,
    OutgoingCall,
)
from mpreg_client.parts.messages import LAST_SEGMENT, Address, End, Resume, Segment, segment_of
from mpreg_client.runtime.call_path import Opening
from mpreg_client.wire.outcomes import error_of
from mpreg_client.wire.parts import GO_AWAY, INTERRUPTED, PATH_IDLE_S
from mpreg_client.wire.reasons import Reason
from mpreg_core.api.messages import Reply
from mpreg_core.errors import ConflictError, ForbiddenError, MpregError, UnauthenticatedError, UnavailableError

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("skipping_clock")]

AT_CLIENT = Address("private", "far", "client", ("near", "far"))
AT_NODE = Address("private", "far", "", ("near", "far"))


@pytest.fixture
def anyio_backend():
    return "asyncio"


class Request:
    """The request of one path. `heard` are the segments that the caller has sent on it."""

    def __init__(self, opening, path):
        self.opening, self.path, self.heard = opening, path, []
        self.outcome, self.has_outcome, self.is_over = None, anyio.Event(), False
        path.send = lambda payload, has_items: self.heard.append(segment_of(payload))

    def says(self, call="call", **fields):
        self.path.receive(Segment(call, **fields).encode(), "items" in fields)

    async def ends(self, outcome):
        self.outcome = outcome
        self.has_outcome.set()
        await anyio.wait_all_tasks_blocked()


class Hub:
    """Holds each request until the test ends it. With a `refusal`, it fails those that resume the call."""

    def __init__(self):
        self.requests, self.refusal = [], None

    async def _open_call(self, opening, path):
        self.requests.append(request := Request(opening, path))
        try:
            if self.refusal is not None and isinstance(opening.payload, Resume):
                raise self.refusal
            await request.has_outcome.wait()
        finally:
            request.is_over = True
        if isinstance(request.outcome, Exception):
            raise request.outcome
        return request.outcome

    async def request(self, number):
        with anyio.fail_after(100):
            while len(self.requests) <= number:
                await anyio.sleep(0.05)
        return self.requests[number]


@asynccontextmanager
async def opened(address=AT_CLIENT, *, items=(), **how):
    """A call that an instance has accepted, its hub, and its first request."""
    hub = Hub()
    call = OutgoingCall(hub, Opening("feed", None, 5.0, 10_000, **how))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(call.open)
        await anyio.wait_all_tasks_blocked()
        hub.requests[0].says(address=address, items=list(items))
    try:
        yield call, hub, hub.requests[0]
    finally:
        call.close(End())
        await anyio.sleep(2)


def interrupted(where=""):
    return error_of(INTERRUPTED.code, INTERRUPTED.when, where)


async def failure_of(call):
    """Return the error that follows a call's items, and the seconds until then."""
    begun_s = time.monotonic()
    with pytest.raises(MpregError) as caught, anyio.fail_after(200):  # noqa: PT012
        while await call.receive() is not None:
            pass
    return caught.value, time.monotonic() - begun_s


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    "error", [interrupted(), *(error_of("unavailable", it.value, "") for it in (Reason.HUB_LOST, Reason.REPLY_DROPPED))]
)
async def test_an_interrupted_call_goes_on_over_another_path_without_a_gap_or_a_repeat(error):
    async with opened(items=[b"1"], priority=2) as (call, hub, first):
        await first.ends(error)
        second = hub.requests[1]
        it = second.opening
        assert (it.service, it.target, it.payload) == ("private", "far", Resume("call", 1))
        assert (it.priority, it.is_inherited, it.timeout_s) == (2, True, ATTEMPT_S)
        second.says(items=[b"1", b"2"], end=End())
        await second.ends(Reply(msgpack.encode(Segment("call", 2, end=End())), "far", (), 0, "", {LAST_SEGMENT: "1"}))
        assert [await call.receive(1) for _ in range(3)] == [b"1", b"2", None]
        assert len(hub.requests) == 2


@pytest.mark.slow
async def test_a_call_can_be_resumed_again_and_again():
    async with opened() as (call, hub, _):
        for number in range(3):
            await hub.requests[number].ends(interrupted())
            request = hub.requests[number + 1]
            request.says(number=number, items=[b"x"])
            assert (await call.receive(1), request.opening.payload.attempt) == (b"x", number + 1)
            await anyio.wait_all_tasks_blocked()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("address", "error", "limit_s"),
    [
        (AT_NODE, interrupted("far"), AFTER_INSTANCE_S),
        (AT_CLIENT, interrupted("far"), AFTER_HUB_S),
        (AT_CLIENT, interrupted("near"), RESUME_S),
        (AT_NODE, error_of("unavailable", Reason.REPLY_DROPPED.value, "far"), RESUME_S),
    ],
    ids=["the instance", "its hub", "a hub between", "a reply"],
)
async def test_what_was_lost_says_for_how_long_a_caller_tries_to_resume(address, error, limit_s):
    async with opened(address) as (call, hub, first):
        hub.refusal = error_of("no_route", "no route", "near")
        await first.ends(error)
        failure, waited_s = await failure_of(call)
    assert limit_s - 0.2 < waited_s < limit_s + PAUSE_S.delay(99) + 0.2
    assert (type(failure), failure.where, failure.definite) == (UnavailableError, "far", False)
    assert "can no longer be reached" in failure.message
    targets = [it.opening.target for it in hub.requests[1:]]
    assert targets[:3] == ["far", None if address.instance else "far", "far"], "only a client can move"
    assert len(targets) < 10 + 2 * limit_s, "it pauses between its tries"


@pytest.mark.slow
@pytest.mark.parametrize(
    "refusal",
    [ConflictError("gone"), ForbiddenError("no"), UnauthenticatedError("who")],
    ids=lambda error: error.code,
)
async def test_a_caller_gives_up_at_once_if_no_further_try_can_succeed(refusal):
    async with opened() as (call, hub, first):
        hub.refusal = refusal
        await first.ends(interrupted())
        failure, _ = await failure_of(call)
    assert (len(hub.requests), failure.message, failure.definite) == (2, refusal.message, False)


@pytest.mark.slow
@pytest.mark.parametrize(("items", "is_definite"), [([], True), ([b"1"], False)])
async def test_any_other_error_ends_the_call_and_is_definite_only_before_an_item(items, is_definite):
    async with opened(items=items) as (call, hub, first):
        await first.ends(error := error_of("overloaded", "full", "far"))
        failure, _ = await failure_of(call)
    assert (failure, failure.definite, len(hub.requests)) == (error, is_definite, 1)


@pytest.mark.slow
async def test_a_call_whose_end_has_come_is_not_resumed():
    async with opened(items=[b"1"]) as (call, hub, first):
        first.says(number=1, end=End())
        await first.ends(interrupted())
        assert ([await call.receive(1), await call.receive(1)], len(hub.requests)) == ([b"1", None], 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("idempotent", "items", "openings"), [(True, [], 2), (True, [b"1"], 1), (False, [], 1)], ids=str
)
async def test_only_an_idempotent_call_without_items_is_opened_once_more(idempotent, items, openings):
    async with opened(idempotent=idempotent, items=items) as (call, hub, first):
        hub.refusal = ConflictError("gone")
        await first.ends(interrupted())
        if openings == 2:
            again = await hub.request(2)
            again.says("other", address=AT_NODE)
            await again.ends(interrupted())
        await failure_of(call)
    assert sum(it.opening.service == "feed" for it in hub.requests) == openings


@pytest.mark.slow
async def test_a_refusal_of_the_second_opening_is_not_definite():
    async with opened(idempotent=True) as (call, hub, first):
        hub.refusal = ConflictError("gone")
        await first.ends(interrupted())
        await (await hub.request(2)).ends(error_of("no_route", "no route", "near"))
        failure, _ = await failure_of(call)
    assert (failure.code, failure.definite) == ("no_route", False)


@pytest.mark.slow
@pytest.mark.parametrize("items", [[], [b"1"]])
async def test_another_instance_takes_the_call_over_only_before_the_first_item(items):
    async with opened(items=items) as (call, _, first):
        first.says("other", address=Address("private", "next", "", ("next",)), items=[b"2"])
        assert (await call.receive(1), call.where) == ((b"1", "far") if items else (b"2", "next"))
        with pytest.raises(NoItemError):
            await call.receive(1)


@pytest.mark.slow
async def test_a_caller_waits_longer_for_an_instance_that_was_only_silent():
    async with opened(AT_NODE) as (call, hub, first):
        hub.refusal = error_of("timeout", "no answer", "far")
        await anyio.sleep(PATH_IDLE_S)
        await first.ends(interrupted())
        failure, waited_s = await failure_of(call)
    assert BLOCKED_S - 0.5 < PATH_IDLE_S + waited_s < BLOCKED_S + 2
    assert "has sent nothing for 6" in failure.message


@pytest.mark.slow
async def test_the_conflict_of_a_former_path_does_not_end_a_call_that_is_being_resumed():
    async with opened() as (call, hub, first):
        first.path.receive(GO_AWAY, False)
        second = await hub.request(1)
        second.says()
        await second.ends(interrupted())
        third = await hub.request(2)
        await first.ends(ConflictError("the call has another path"))
        await third.ends(UnavailableError("no route yet"))
        (await hub.request(3)).says(items=[b"1"])
        assert await call.receive(1) == b"1"


@pytest.mark.slow
async def test_a_call_leaves_a_draining_hub_before_its_path_ends():
    async with opened() as (call, hub, first):
        first.path.receive(GO_AWAY, False)
        second = await hub.request(1)
        first.says(items=[b"1"])
        assert await call.receive(1) == b"1"
        second.says(number=1, items=[b"2"])
        assert await call.receive(1) == b"2"
        second.says(number=2, is_probe=True)
        await anyio.sleep(2)
        assert (second.heard[-1].received, first.is_over, second.is_over) == (2, True, False)


@pytest.mark.slow
async def test_a_call_that_has_no_other_path_stays_and_asks_ever_more_seldom():
    async with opened() as (call, hub, first):
        hub.refusal = error_of("no_route", "no route", "near")
        for _ in range(round(2 * (MOVES_S.delay(0) + MOVES_S.delay(1) + MOVES_S.delay(2))) - 1):
            first.path.receive(GO_AWAY, False)
            await anyio.sleep(0.5)
        first.says(items=[b"1"])
        assert (await call.receive(1), len(hub.requests)) == (b"1", 1 + 3 * 2)


@pytest.mark.slow
async def test_a_malformed_part_ends_the_call_at_both_ends():
    async with opened() as (call, _, first):
        first.path.receive(b"\x00\xc1", False)
        failure, _ = await failure_of(call)
    assert failure.code == first.heard[-1].reset.code == "invalid"


@pytest.mark.slow
async def test_a_plain_reply_after_an_item_is_an_error():
    async with opened(items=[b"1"]) as (call, _, first):
        await first.ends(Reply(None, "far", (), 0))
        failure, _ = await failure_of(call)
    assert (failure.message, failure.definite) == ("expected more parts, got a reply", False)
