"""Job queues for callers without the client library.

A fetched job comes with a receipt, which has all that the pool needs to settle it. So each call may go to another node
of the queue's scope.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from hashlib import blake2b
from typing import Annotated, Any

import anyio
from msgspec import UNSET, Meta, MsgspecError, Struct, UnsetType, convert, msgpack

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import Rule, needs
from mpreg_admin_http.messages import Input, Name, Nothing, Wait
from mpreg_admin_http.routes.payloads import IdentityAnswer, headers_in, identity_response, payload_in
from mpreg_client.queues.queue import TIME_S_MAX, check_kept, new_job
from mpreg_client.wire.arguments import check_texts
from mpreg_client.wire.jobs import (
    DEAD_LETTER_SUFFIX,
    FOREVER,
    JOBS_MAX,
    Bind,
    End,
    Given,
    GivenJob,
    JobFailure,
    JobId,
    JobState,
    NewJob,
    Remove,
    Settle,
    Show,
    Shown,
    ShownJob,
    Take,
    check_binding,
    shortened_reason,
)
from mpreg_client.wire.payload import decode_payload
from mpreg_core import HandlerError, InvalidInputError, Json, NotFoundError, PoolId, Scope
from mpreg_core.api.headers import decode_headers, encode_headers
from mpreg_core.frames.numbers import Natural

POLL_S_MAX = 5.0
"""Longest wait for a job between two checks that the node does not drain."""

CHECKSUM_BYTES = 8
"""A receipt ends with a checksum, because a damaged one could name another job. It is no signature."""

Delay = Annotated[float, Meta(ge=0, le=TIME_S_MAX)]
VisibilityTimeout = Annotated[float, Meta(ge=0.001, le=TIME_S_MAX)]


class NewJobBody(Input, frozen=True):
    """Jobs with the same `key` are delivered one at a time, in order. A repeat with the same `id` is stored once.

    The first delivery is after `delay` seconds.
    """

    payload: Json = None
    payload_base64: bytes | None = None
    key: Annotated[str, Meta(max_length=256)] = ""
    id: Name | None = None
    delay: Delay = 0.0
    headers: dict[str, str] | None = None


class JobsBody(Input, frozen=True):
    """Jobs to enqueue."""

    jobs: Annotated[list[NewJobBody], Meta(min_length=1, max_length=JOBS_MAX)]
    scope: Scope = "federation"


class FetchBody(Input, frozen=True):
    """At most `limit` jobs, as soon as there is one, or none after `wait` seconds.

    A job that is not acknowledged within `visibility_timeout` seconds is delivered again. After `attempts` deliveries
    it goes to the queue `<name>.dead`.
    """

    limit: Annotated[int, Meta(ge=1, le=JOBS_MAX)] = 1
    wait: Wait = 0.0
    visibility_timeout: VisibilityTimeout = 30.0
    attempts: Annotated[int, Meta(ge=1, le=1_000_000)] = 5
    scope: Scope = "federation"


class AckBody(Input, frozen=True):
    """The `receipt` of a fetched job."""

    receipt: Annotated[str, Meta(max_length=2_048)]


class NakBody(AckBody, frozen=True):
    """The job is visible again after `delay` seconds. A dead letter keeps 256 bytes of the last `reason`."""

    delay: Delay = 0.0
    reason: str = ""


class ExtendBody(AckBody, frozen=True):
    """The job stays invisible for `visibility_timeout` seconds from now; by default as long as after its fetch."""

    visibility_timeout: VisibilityTimeout | None = None


class BindingBody(Input, frozen=True):
    """A topic `pattern`, and the scope of the queue."""

    pattern: Name
    scope: Scope = "federation"


class Selection(Input, frozen=True):
    """All jobs of a queue, or the one with this `id`."""

    id: Name | None = None
    scope: Scope = "federation"


class JobsQuery(Selection, frozen=True):
    """At most `limit` jobs, or the one with this `id`. `after` is the `next` of the previous page."""

    limit: Annotated[int, Meta(ge=1, le=JOBS_MAX)] = 20
    after: Annotated[str, Meta(max_length=64)] = ""


class JobAnswer(Struct, frozen=True, kw_only=True):
    """A delivered job: `payload`, or `payload_base64` if it is bytes. `attempt` counts from 1.

    A dead letter has a `failure`. A job that a binding made has its message's `topic`.
    """

    payload: Json | UnsetType = UNSET
    payload_base64: bytes | UnsetType = UNSET
    key: str
    attempt: int
    receipt: str
    identity: IdentityAnswer | UnsetType = UNSET
    headers: dict[str, str] | UnsetType = UNSET
    failure: JobFailure | UnsetType = UNSET
    topic: str | UnsetType = UNSET


class JobsAnswer(Struct, frozen=True):
    """Fetched jobs."""

    jobs: list[JobAnswer]


class StoredJob(Struct, frozen=True, kw_only=True):
    """A job in its queue. `reason` says why the last of its `attempts` failed. A dead letter keeps both."""

    id: str
    state: JobState
    payload: Json | UnsetType = UNSET
    payload_base64: bytes | UnsetType = UNSET
    key: str
    attempts: int
    reason: str
    age_s: float
    identity: IdentityAnswer | UnsetType = UNSET
    headers: dict[str, str] | UnsetType = UNSET
    topic: str | UnsetType = UNSET


class StoredJobs(Struct, frozen=True):
    """A page of jobs, oldest first. `next` is null on the last page."""

    jobs: list[StoredJob]
    next: str | None


class RemovedJobs(Struct, frozen=True):
    """The `count` of purged or requeued jobs. The `skipped` ones stay, because workers have them."""

    count: int
    skipped: int


class Receipt(Struct, frozen=True, array_like=True):
    """One delivery of a job. Each `pool` numbers its own jobs."""

    queue: str
    scope: Scope
    pool: PoolId
    job: JobId
    attempt: Natural
    within_ms: Annotated[int, Meta(ge=1, le=round(TIME_S_MAX * 1000))]


def _queue(name: str) -> str:
    check_texts(queue=name)
    if not name:
        raise InvalidInputError("expected the name of a queue, got none", where="queue")
    return name


async def put(call: Call[Nothing, JobsBody]) -> Nothing:
    call.begin_work()
    queue = _queue(call.path["name"])
    jobs = [_new_job(queue, it, encode_headers(headers_in(call.headers, it.headers))) for it in call.body.jobs]
    await call.backend.queues.put(queue, call.body.scope, jobs, call.access.principal)
    return Nothing()


def _new_job(queue: str, body: NewJobBody, headers: bytes) -> NewJob:
    delay_ms = round(body.delay * 1000)
    return new_job(queue, payload_in(body), key=body.key, id=body.id, delay_ms=delay_ms, headers=headers)


async def fetch(call: Call[Nothing, FetchBody]) -> JobsAnswer:
    body, queue, end_s = call.body, _queue(call.path["name"]), anyio.current_time() + call.body.wait
    while True:
        call.begin_work()
        wait_ms = round(max(0.0, min(POLL_S_MAX, end_s - anyio.current_time())) * 1000)
        within_ms = round(body.visibility_timeout * 1000)
        take = Take(queue, body.scope, body.limit, within_ms, body.attempts, wait_ms)
        pool = call.node.state.pool(body.scope)
        given = await call.backend.queues.take(take)
        assert isinstance(given, Given)
        if given.jobs or not wait_ms:
            return JobsAnswer([_answer(take, pool, job) for job in given.jobs])


def _answer(take: Take, pool: PoolId, job: GivenJob) -> JobAnswer:
    text = _sealed(msgpack.encode(Receipt(take.queue, take.scope, pool, job.id, job.attempt, take.within_ms)))
    return JobAnswer(attempt=job.attempt - job.spared, receipt=text, failure=job.failure or UNSET, **_content(job))


def _content(job: GivenJob | ShownJob) -> dict[str, Any]:
    """Return the fields that the producer has set. A payload that cannot be decoded is given as bytes."""
    try:
        payload = decode_payload(job.payload)
    except HandlerError:
        payload = job.payload
    return {
        "payload_base64" if isinstance(payload, bytes) else "payload": payload,
        "key": job.key,
        "topic": job.topic or UNSET,
        "identity": identity_response(job.identity),
        "headers": dict(decode_headers(job.headers)) or UNSET,
    }


def _sealed(data: bytes) -> str:
    """Return an encoded receipt and its checksum as text."""
    return urlsafe_b64encode(data + blake2b(data, digest_size=CHECKSUM_BYTES).digest()).decode()


def _unsealed(text: str) -> Receipt:
    with suppress(MsgspecError, ValueError):
        data = urlsafe_b64decode(text)[:-CHECKSUM_BYTES]
        if _sealed(data) == text:
            return msgpack.decode(data, type=Receipt)
    raise InvalidInputError(f"expected the receipt of a fetched job, got {text!r:.80}", where="body.receipt")


def _receipt(call: Call[Nothing, AckBody] | Call[Nothing, NakBody] | Call[Nothing, ExtendBody]) -> Receipt:
    """Return the call's receipt. Raises `InvalidInputError` if it is damaged, or of another queue or pool."""
    queue, receipt = call.path["name"], _unsealed(call.body.receipt)
    if receipt.queue != queue:
        message = f"expected a receipt of the queue {queue!r:.80}, got one of {receipt.queue!r:.80}"
        raise InvalidInputError(message, where="body.receipt")
    if receipt.pool != (pool := call.node.state.pool(receipt.scope)):
        message = f"expected a receipt of the pool {pool}, got one of {receipt.pool:.80}: use a node of that pool"
        raise InvalidInputError(message, where="body.receipt")
    return receipt


async def _settle(call: Call[Nothing, AckBody] | Call[Nothing, NakBody], free_ms: int, reason: str = "") -> Nothing:
    receipt = _receipt(call)
    end = End(receipt.job, receipt.attempt, free_ms, may_fail=True, reason=shortened_reason(reason))
    check_kept(
        await call.backend.queues.together.add((Settle, receipt.queue, receipt.scope), (end,)), end, receipt.queue
    )
    return Nothing()


async def ack(call: Call[Nothing, AckBody]) -> Nothing:
    return await _settle(call, FOREVER)


async def nak(call: Call[Nothing, NakBody]) -> Nothing:
    return await _settle(call, round(call.body.delay * 1000), call.body.reason)


async def extend(call: Call[Nothing, ExtendBody]) -> Nothing:
    receipt, within_s = _receipt(call), call.body.visibility_timeout
    end = End(receipt.job, receipt.attempt, round(within_s * 1000) if within_s else receipt.within_ms, must=True)
    await call.backend.queues.ask(Settle(receipt.queue, receipt.scope, (end,), end.free_ms))
    return Nothing()


async def show(call: Call[JobsQuery, Nothing]) -> StoredJobs:
    queue, query = _queue(call.path["name"]), call.query
    try:
        after = convert(query.after.split("-"), JobId, strict=False) if query.after else None
    except MsgspecError:
        raise InvalidInputError(f"expected the `next` of a page, got {query.after!r}", where="query.after") from None
    shown = await call.backend.queues.ask(Show(queue, query.scope, query.limit, query.id, after))
    assert isinstance(shown, Shown)
    if query.id is not None and not shown.jobs:
        raise _no_job(queue, query.id)
    jobs = [
        StoredJob(id=it.id, state=it.state, attempts=it.attempts, reason=it.reason, age_s=it.age_s, **_content(it))
        for it in shown.jobs
    ]
    return StoredJobs(jobs, f"{at.place}-{at.page}-{at.position}" if (at := shown.next) else None)


async def purge(call: Call[Nothing, Selection]) -> RemovedJobs:
    return await _remove(call, _queue(call.path["name"]), requeues=False)


async def requeue(call: Call[Nothing, Selection]) -> RemovedJobs:
    return await _remove(call, _queue(_requeued_to(call)) + DEAD_LETTER_SUFFIX, requeues=True)


def _requeued_to(call: Call[Nothing, Selection]) -> str:
    """The path may name the queue or its dead-letter queue."""
    return call.path["name"].removesuffix(DEAD_LETTER_SUFFIX)


async def _remove(call: Call[Nothing, Selection], queue: str, *, requeues: bool) -> RemovedJobs:
    call.begin_work()
    removed = await call.backend.queues.remove(Remove(queue, call.body.scope, requeues, call.body.id))
    if call.body.id is not None and not (removed.count or removed.skipped):
        raise _no_job(queue, call.body.id)
    return RemovedJobs(removed.count, removed.skipped)


def _no_job(queue: str, id: str) -> NotFoundError:
    return NotFoundError(f"the queue {queue!r:.80} has no job {id!r:.80}: `mpreg queues show` lists the ids")


async def bind(call: Call[Nothing, BindingBody]) -> Nothing:
    return await _change_binding(call, removes=False)


async def unbind(call: Call[Nothing, BindingBody]) -> Nothing:
    return await _change_binding(call, removes=True)


async def _change_binding(call: Call[Nothing, BindingBody], *, removes: bool) -> Nothing:
    call.begin_work()
    check_binding(queue := _queue(call.path["name"]), call.body.pattern)
    await call.backend.queues.ask(Bind(queue, call.body.scope, call.body.pattern, removes))
    return Nothing()


async def _may_bind(call: Call[Nothing, BindingBody]) -> None:
    call.access.require("dequeue", call.path["name"])
    call.access.require("join", call.body.pattern)


async def _may_requeue(call: Call[Nothing, Selection]) -> None:
    call.access.require("dequeue", _requeued_to(call) + DEAD_LETTER_SUFFIX)
    call.access.require("enqueue", _requeued_to(call))


_BIND = Rule("`dequeue` for the queue, and `subscribe` for all of the pattern", _may_bind)
_REQUEUE = Rule("`dequeue` for the dead-letter queue, and `enqueue` for the queue", _may_requeue)
_ENQUEUE = needs("enqueue", "the queue", lambda call: call.path["name"])
_DEQUEUE = needs("dequeue", "the queue", lambda call: call.path["name"])

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="POST", path="/api/queues/{name:path}/put", role="operator", handler=put, query=Nothing, body=JobsBody,
        response=Nothing, summary="Enqueues jobs, and responds when a quorum has stored them.", rule=_ENQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/fetch", role="operator", handler=fetch, query=Nothing,
        body=FetchBody, response=JobsAnswer, waits=True, summary="Fetches jobs, after at most `wait` seconds.",
        rule=_DEQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/ack", role="operator", handler=ack, query=Nothing, body=AckBody,
        response=Nothing, summary="Acknowledges a job. 409: it is a dead letter, or it has a key and another worker.",
        rule=_DEQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/nak", role="operator", handler=nak, query=Nothing, body=NakBody,
        response=Nothing, summary="Rejects a job, so that it is delivered again.", rule=_DEQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/extend", role="operator", handler=extend, query=Nothing,
        body=ExtendBody, response=Nothing, summary="Restarts a job's visibility timeout. 409: another worker has it.",
        rule=_DEQUEUE,
    ),
    Route(
        method="GET", path="/api/queues/{name:path}/jobs", role="operator", handler=show, query=JobsQuery, body=Nothing,
        response=StoredJobs, summary="Lists the jobs of a queue, without delivering them.", rule=_DEQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/requeue", role="operator", handler=requeue, query=Nothing,
        body=Selection, response=RemovedJobs, summary="Moves dead letters back to their queue, with new attempts.",
        rule=_REQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/purge", role="operator", handler=purge, query=Nothing,
        body=Selection, response=RemovedJobs, summary="Deletes the jobs that no worker has.", rule=_DEQUEUE,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/bind", role="operator", handler=bind, query=Nothing,
        body=BindingBody, response=Nothing, summary="Makes a job of each at-least-once message that matches a pattern.",
        rule=_BIND,
    ),
    Route(
        method="POST", path="/api/queues/{name:path}/unbind", role="operator", handler=unbind, query=Nothing,
        body=BindingBody, response=Nothing, summary="Removes a binding, if it exists. The jobs stay.", rule=_DEQUEUE,
    ),
)  # fmt: skip
