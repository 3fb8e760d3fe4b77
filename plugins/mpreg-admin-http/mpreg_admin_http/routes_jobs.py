"""Job queues for callers without the client library.

A fetched job comes with a receipt, which has all that the pool needs to settle it. So each call may go to another node
of the queue's scope.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from hashlib import blake2b
from random import getrandbits
from typing import Annotated

import anyio
from msgspec import UNSET, Meta, MsgspecError, Struct, UnsetType, msgpack

from mpreg_admin_http.call import Call
from mpreg_admin_http.messages import Input, Name, Nothing, Wait
from mpreg_admin_http.payloads import IdentityAnswer, identity_response, payload_in
from mpreg_admin_http.route import AnyRoute, Route
from mpreg_admin_http.rules import needs
from mpreg_client.arguments import check_texts
from mpreg_client.queues import TIME_S_MAX, check_kept, encode_job
from mpreg_client.wire.jobs import FOREVER, JOBS_MAX, End, Given, GivenJob, JobId, NewJob, Put, Settle, Take
from mpreg_client.wire.payload import decode_payload
from mpreg_core import InvalidInputError, Json, PoolId, Scope
from mpreg_core.frames.numbers import Natural

POLL_S_MAX = 5.0
"""Longest wait for a job between two checks that the node does not drain."""

CHECKSUM_BYTES = 8
"""A receipt ends with a checksum, because a damaged one could name another job. It is no signature."""

VisibilityTimeout = Annotated[float, Meta(ge=0.001, le=TIME_S_MAX)]


class NewJobBody(Input, frozen=True):
    """Jobs with the same `key` are delivered one at a time, in order. A repeat with the same `id` is stored once."""

    payload: Json = None
    payload_base64: bytes | None = None
    key: Annotated[str, Meta(max_length=256)] = ""
    id: Name | None = None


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
    """The job is visible again after `delay` seconds."""

    delay: Annotated[float, Meta(ge=0, le=TIME_S_MAX)] = 0.0


class ExtendBody(AckBody, frozen=True):
    """The job stays invisible for `visibility_timeout` seconds from now; by default as long as after its fetch."""

    visibility_timeout: VisibilityTimeout | None = None


class JobAnswer(Struct, frozen=True, kw_only=True):
    """A delivered job: `payload`, or `payload_base64` if it is bytes. `attempt` counts from 1."""

    payload: Json | UnsetType = UNSET
    payload_base64: bytes | UnsetType = UNSET
    key: str
    attempt: int
    receipt: str
    identity: IdentityAnswer | UnsetType = UNSET


class JobsAnswer(Struct, frozen=True):
    """Fetched jobs."""

    jobs: list[JobAnswer]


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
    jobs = [NewJob(_number(queue, it.id), encode_job(payload_in(it)), it.key) for it in call.body.jobs]
    batch = (Put, queue, call.body.scope, call.access.principal)
    await call.backend.queues.together.add(batch, jobs, sum(len(it.payload) for it in jobs))
    return Nothing()


def _number(queue: str, given: str | None) -> int:
    """Return the 62 bits by which the pool recognizes a job that is put twice."""
    if given is None:
        return getrandbits(62)
    return int.from_bytes(blake2b(msgpack.encode((queue, given)), digest_size=8).digest()) >> 2


async def fetch(call: Call[Nothing, FetchBody]) -> JobsAnswer:
    body, queue, end_s = call.body, _queue(call.path["name"]), anyio.current_time() + call.body.wait
    while True:
        call.begin_work()
        wait_ms = round(max(0.0, min(POLL_S_MAX, end_s - anyio.current_time())) * 1000)
        take = Take(queue, body.scope, body.limit, round(body.visibility_timeout * 1000), body.attempts, wait_ms)
        pool = call.node.state.pool(body.scope)
        given = await call.backend.queues.take(take)
        assert isinstance(given, Given)
        if given.jobs or not wait_ms:
            return JobsAnswer([_answer(take, pool, job) for job in given.jobs])


def _answer(take: Take, pool: PoolId, job: GivenJob) -> JobAnswer:
    text = _sealed(msgpack.encode(Receipt(take.queue, take.scope, pool, job.id, job.attempt, take.within_ms)))
    attempt, payload = job.attempt - job.spared, decode_payload(job.payload)
    sender = identity_response(job.identity)
    if isinstance(payload, bytes):
        return JobAnswer(payload_base64=payload, key=job.key, attempt=attempt, receipt=text, identity=sender)
    return JobAnswer(payload=payload, key=job.key, attempt=attempt, receipt=text, identity=sender)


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


async def _settle(call: Call[Nothing, AckBody] | Call[Nothing, NakBody], free_ms: int) -> Nothing:
    receipt = _receipt(call)
    end = End(receipt.job, receipt.attempt, free_ms, may_fail=True)
    check_kept(
        await call.backend.queues.together.add((Settle, receipt.queue, receipt.scope), (end,)), end, receipt.queue
    )
    return Nothing()


async def ack(call: Call[Nothing, AckBody]) -> Nothing:
    return await _settle(call, FOREVER)


async def nak(call: Call[Nothing, NakBody]) -> Nothing:
    return await _settle(call, round(call.body.delay * 1000))


async def extend(call: Call[Nothing, ExtendBody]) -> Nothing:
    receipt, within_s = _receipt(call), call.body.visibility_timeout
    end = End(receipt.job, receipt.attempt, round(within_s * 1000) if within_s else receipt.within_ms, must=True)
    await call.backend.queues.ask(Settle(receipt.queue, receipt.scope, (end,)))
    return Nothing()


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
)  # fmt: skip
