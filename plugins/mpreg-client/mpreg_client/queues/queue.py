"""The producer's and the worker's side of durable job queues, for clients and embedded nodes."""

import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from copy import copy
from functools import partial
from math import ceil
from random import getrandbits, uniform
from typing import Any, get_args
from weakref import WeakSet

import anyio
from msgspec.structs import replace

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.middleware.consumers import working
from mpreg_client.queues.batcher import BATCH_BYTES_MAX, Batcher
from mpreg_client.queues.unsettled_jobs import UnsettledJobs
from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.hub_hedge import at_any_hub
from mpreg_client.runtime.loops import Loops, Source
from mpreg_client.values.typed import check_job, typed_value
from mpreg_client.wire import jobs as wire
from mpreg_client.wire.arguments import check_choice, check_texts, explains_wrong_calls
from mpreg_client.wire.jobs import (
    DAY_MS,
    ENDS_MAX,
    FOREVER,
    JOBS_MAX,
    Answer,
    Call,
    End,
    Given,
    GivenJob,
    Kept,
    Look,
    NewJob,
    Remove,
    Removed,
    Seen,
    Settle,
    Take,
    Withdraw,
)
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_core.api.headers import decode_headers, encode_headers
from mpreg_core.api.identity import Principal
from mpreg_core.api.state import ANYTHING, Scope
from mpreg_core.errors import (
    ConflictError,
    HandlerError,
    InvalidInputError,
    MpregError,
    PayloadTooLargeError,
)
from mpreg_core.limits import MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX

logger = logging.getLogger("mpreg.queues")

WAIT_S = 30.0
"""Duration of a worker's long poll for a job."""

ANSWER_S = 10.0
"""Time for a hub's response."""

LATE_S = 5.0
"""Time after an error in which the pool may still assign a job to this worker."""

HEDGE_SHARE = 0.6
"""Share of a decision's timeout after which a client settles its jobs at its other hubs, too."""

UNFIT_MS = 5000
"""Redelivery delay of a job that is not of the queue's type: another worker may know a newer type."""

REPORT_S, REPORT_BURST = 0.05, 32
"""Rate limit of a worker's reports of begun jobs: the interval, and the burst size."""

REPORT_WAIT_S, REPORT_WAIT_SHARE = 0.25, 0.1
"""Bounds of the wait for the response to such a report: for one job, and as a share of the worker's time."""

JOB_OVERHEAD_BYTES = 24
"""The id and the framing of a job on the wire."""

RETRY_S = 0.5
FINISH_S, FINISH_POLL_S = 1.0, 0.01
TIME_S_MAX = DAY_MS / 1000


def encode_job(payload: Any) -> bytes:
    """Return a job's payload for the wire. Raises `InvalidInputError` or `PayloadTooLargeError`."""
    encoded = encode_payload(payload)
    if len(encoded) > MESSAGE_BYTES_MAX:
        raise PayloadTooLargeError(
            f"expected a job of at most {MESSAGE_BYTES_MAX} bytes, got {len(encoded)} once encoded"
        )
    return encoded


def new_job(
    queue: str, payload: Any, *, key: str, id: str | None, delay_ms: int, headers: bytes, kind: Any = ANYTHING
) -> NewJob:
    """Return a job that a worker can read as a `kind`. Raises as `encode_job` does."""
    number = getrandbits(62) if id is None else wire.id_within(queue, id)
    encoded = encode_job(payload)
    if kind is not ANYTHING:
        check_job(payload, decode_payload(encoded), kind, queue, encoded)
    return NewJob(number, encoded, key, headers, id or "", delay_ms)


def _size(job: NewJob) -> int:
    return len(job.payload) + len(job.key) + len(job.headers) + len(job.name) + JOB_OVERHEAD_BYTES


def _parts(queue: str, scope: Scope, jobs: Sequence[NewJob]) -> Iterator[Sequence[NewJob]]:
    """Split jobs that do not fit into one call. Each has a copy of the headers, so a trace alone can cause that."""
    first = size = 0
    for at, job in enumerate(jobs):
        size += _size(job)
        if size > BATCH_BYTES_MAX:
            if not first and len(encode_payload(wire.encode(wire.Put(queue, scope, tuple(jobs))))) <= REQUEST_BYTES_MAX:
                break
            yield jobs[first:at]
            first, size = at, _size(job)
    yield jobs[first:]


def _delay_ms(delay: float) -> int:
    if not (isinstance(delay, int | float) and 0 <= delay <= TIME_S_MAX):
        raise InvalidInputError(f"expected a delay of 0 to {TIME_S_MAX:g} s, got {delay!r:.80}", where="delay")
    return round(delay * 1000)


def _check_id(id: str, jobs: int) -> None:
    check_texts(id=id)
    if not id or id != id.encode(errors="replace").decode():
        raise InvalidInputError(f"expected Unicode text that is not empty, got {id!a:.80}", where="id")
    if jobs > 1:
        raise InvalidInputError(f"expected one job with an id, got {jobs}: put each with its own id", where="id")


def check_kept(kept: Kept, end: End, queue: str) -> None:
    """Raise `ConflictError` if an acknowledgement came too late to count."""
    if end.id in kept.dead and queue.endswith(wire.DEAD_LETTER_SUFFIX):
        raise ConflictError("the dead letter's visibility timeout expired, and it was requeued")
    if end.id in kept.dead:
        raise ConflictError(f"the job's visibility timeout expired: it is in the queue {queue}.dead now")
    if end in kept.taken:
        raise ConflictError("the job's visibility timeout expired: another worker has it, and its key waits")


class QueueChannel:
    """Sends the queue calls of one client or node to its hub, in batches. `request` is that of the client or node."""

    def __init__(
        self,
        request: Callable[..., Awaitable[Any]],
        loops: Loops | None = None,
        middleware: MiddlewareChain | None = None,
        check_loop: Callable[[], None] = lambda: None,
    ) -> None:
        self.check_loop = check_loop
        self.middleware = middleware or MiddlewareChain()
        self._request = request
        self._returns_in_flight = 0
        self._lost_until: dict[tuple[str, Scope], float] = {}
        self._begun: dict[tuple[str, Scope], list[Job[Any]]] = {}  # not reported yet
        self._throttled_until = 0.0
        self._sources: WeakSet[Jobs[Any]] = WeakSet()
        self._loops = loops or Loops()
        self.unsettled = UnsettledJobs()
        self.together = Batcher(self._send)

    async def ask(self, call: Call, identity: Principal | None = None) -> Answer:
        """Call the hub. If `is_idempotent`, the call may be retried at another hub.

        Only a node can give the `identity` of a producer.
        """
        request = self._request if identity is None else partial(self._request, identity=identity)
        service, timeout_s = wire.service_of(call), wire.extra_time_s(call) + ANSWER_S
        reply = await request(service, wire.encode(call), timeout=timeout_s, idempotent=wire.is_idempotent(call))
        answer: Answer = wire.answers.decode(reply.payload)
        return answer

    async def settle_at_any_hub(self, call: Settle, *, has_failed: bool = False) -> Answer:
        """Call the hub, and the client's other hubs if it is slow. They are asked soon if an attempt `has_failed`."""
        with at_any_hub(call.scope, RETRY_S if has_failed else HEDGE_SHARE * wire.decision_timeout_s(call.within_ms)):
            return await self.ask(call)

    async def put(self, queue: str, scope: Scope, jobs: Sequence[NewJob], identity: Principal | None = None) -> None:
        """Enqueue jobs, in one call with those of concurrent tasks."""
        self.check_loop()
        for number, part in enumerate(_parts(queue, scope, jobs)):
            try:
                await self.together.add((wire.Put, queue, scope, identity), part, sum(map(_size, part)))
            except MpregError as error:
                if not number:
                    raise
                partly = copy(error)  # other tasks of the batch share the error
                partly.definite = False
                raise partly from None

    async def remove(self, call: Remove) -> Removed:
        """Purge or requeue all selected jobs, page by page. After an error, the call can be repeated."""
        count = 0
        while True:
            removed = await self.ask(call)
            assert isinstance(removed, Removed)
            count += removed.count
            if removed.until_ms is None:
                return replace(removed, count=count)
            call = replace(call, until_ms=removed.until_ms)
            if not removed.count:  # another hub or a worker was faster
                await anyio.sleep(FINISH_POLL_S)

    def add(self, jobs: Jobs[Any]) -> None:
        """Register an iterator, which a signal stops, and which closes with this channel."""
        self._sources.add(jobs)
        self._loops.add(jobs)

    async def _send(self, kind: tuple[Any, ...], items: Sequence[Any]) -> Answer:
        """Send a batch. Its `kind` is `Put` or `Settle`, the queue, the scope, and perhaps an identity."""
        call, queue, scope, *identity = kind
        return await self.ask(call(queue, scope, tuple(items)), *identity)

    def give_back(self, take: Take, ends: Sequence[End]) -> None:
        """Settle jobs for which no program waits. Returns at once."""
        if ends:
            self._returns_in_flight += spawn_detached(
                partial(self._give_back, take, Settle(take.queue, take.scope, tuple(ends)))
            )

    async def take(self, take: Take) -> Answer:
        """Fetch jobs. If this is cancelled, they are returned to the queue, wherever the response is on its way."""
        named = replace(take, id=getrandbits(62))
        try:
            return await self.ask(named)
        except anyio.get_cancelled_exc_class():
            self._returns_in_flight += spawn_detached(partial(self._give_back, take, Withdraw(take.scope, named.id)))
            raise

    async def _give_back(self, take: Take, call: Settle | Withdraw) -> None:
        try:
            await (self.settle_at_any_hub(call) if isinstance(call, Settle) else self.ask(call))
        except MpregError:
            self.lose(take)
        finally:
            self._returns_in_flight -= 1

    async def begin(self, take: Take, job: Job[Any]) -> None:
        """Report that a prefetched job begins, and wait for the response, because the job may kill the worker.

        A fast worker does not wait, and reports a moment later, when most jobs are done. If that report is lost, the
        attempt is not counted. Such jobs count towards the rate limit, too, up to a second burst. So a worker waits
        again only after it has slowed down: each wait would split its batch of acks.
        """
        queue, now, burst_s = (take.queue, take.scope), anyio.current_time(), REPORT_BURST * REPORT_S
        if self._throttled_until >= now + burst_s:
            if self._throttled_until < now + 2 * burst_s:
                self._throttled_until += REPORT_S
            if queue not in self._begun:
                spawn_detached(partial(self._report_later, queue))
            self._begun.setdefault(queue, []).append(job)
            return
        began = max(now, self._throttled_until)
        self._throttled_until = began + REPORT_S
        is_reported = anyio.Event()

        async def report() -> None:
            try:
                await self._report_begun(queue, [job])
            finally:
                is_reported.set()

        spawn_detached(report)
        with anyio.move_on_after(REPORT_WAIT_S):
            await is_reported.wait()
        self._throttled_until = max(self._throttled_until, began + (anyio.current_time() - now) / REPORT_WAIT_SHARE)

    async def _report_later(self, queue: tuple[str, Scope]) -> None:
        await anyio.sleep(REPORT_S)
        await self._report_begun(queue, self._begun.pop(queue))

    async def _report_begun(self, queue: tuple[str, Scope], jobs: list[Job[Any]]) -> None:
        ends = tuple(end for job in jobs if (end := job._begun_end()))
        for first in range(0, len(ends), ENDS_MAX):
            await self.ask(Settle(*queue, ends[first : first + ENDS_MAX]))

    async def close(self) -> None:
        """Return all prefetched jobs, because the client closes or the node stops."""
        for jobs in tuple(self._sources):
            jobs.close()
        if not any(jobs.is_stopping and jobs.running for jobs in self._sources):  # else the drain waits for them
            self.unsettled.close()
        await self.finish()

    async def finish(self, most_s: float = FINISH_S) -> None:
        """Wait until the hub has the returned jobs, or the time is up."""
        with anyio.move_on_after(most_s):
            while self._returns_in_flight:
                await anyio.sleep(FINISH_POLL_S)

    def lose(self, take: Take) -> None:
        """Note that jobs may be assigned to this worker that no program will see until their visibility timeout."""
        self._lost_until[take.queue, take.scope] = anyio.current_time() + take.within_ms / 1000 + LATE_S

    async def has_lost(self, take: Take) -> bool:
        """True if jobs may come back that were lost: a worker has some, and it may be this one."""
        if anyio.current_time() >= self._lost_until.get((take.queue, take.scope), 0.0):
            return False
        seen = await self.ask(Look(take.scope))
        assert isinstance(seen, Seen)
        return any(queue.name == take.queue and queue.working for queue in seen.queues)


@explains_wrong_calls
class Queue[T = Any]:
    """A durable job queue with at-least-once delivery, from `Federation.queue`.

    Example::

        mail = client.queue("mail")
        await mail.put({"to": "ada@example.org"})
        async for job in mail.work(until_empty=True):
            print("sending to", job.payload["to"])
            await job.ack()
    """

    def __init__(self, desk: QueueChannel, name: str, scope: Scope, kind: Any = ANYTHING) -> None:
        check_texts(queue=name)
        check_choice("scope", scope, get_args(Scope))
        if not name:
            raise InvalidInputError("expected the name of a queue, got none", where="queue")
        self._channel = desk
        self._name = name
        self._scope: Scope = scope
        self._kind = kind

    async def put(
        self,
        *payloads: T,
        key: str = "",
        id: str | None = None,
        delay: float = 0.0,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Enqueue jobs, and return when a quorum of hubs has stored them.

        If a hub fails during the call, the client retries at another one, and the jobs are deduplicated. Over 512 KiB
        of jobs are sent in parts: after an error that is not `definite`, the first ones may be stored.

        :param payloads: one job or several, each up to 128 KiB: bytes, JSON values or objects of the queue's type.
        :param key: an ordering key. Jobs with the same key are delivered one at a time, in the order in which they were
            put.
        :param id: an idempotency key for one job. A repeat is ignored while the queue has the job, and while the pool
            remembers it among its last 16,000 or so.
        :param delay: seconds before the first delivery, up to one day. Later jobs of the same `key` wait too.
        :param headers: text for `Job.headers`, as in `request`.
        :raises OverloadedError: the queue is full.
        :raises PayloadTooLargeError: a job is too large.
        :raises InvalidInputError: a job is not of the queue's type, or the call has more jobs than the queue can hold.

        Example::

            await client.queue("orders").put({"step": "pay"}, {"step": "ship"}, key="customer-7")
            await client.queue("reminders").put({"order": 7}, id="order-7", delay=3600, headers={"tenant": "acme"})
        """
        check_texts(key=key)
        if id is not None:
            _check_id(id, len(payloads))
        with self._channel.middleware.sending("put", self._name, payloads, headers) as operation:
            delay_ms, block = _delay_ms(delay), encode_headers(operation.headers if operation else headers)
            jobs = [
                new_job(self._name, each, key=key, id=id, delay_ms=delay_ms, headers=block, kind=self._kind)
                for each in payloads
            ]
            if jobs:
                await self._channel.put(self._name, self._scope, jobs)

    async def bind(self, pattern: str) -> None:
        """Make a job of each at-least-once message whose topic matches, from any region, also while no worker runs.

        It returns when all hubs that have not failed know the binding. That lasts until `unbind`, and binding again
        changes nothing. A message that matches several patterns of the queue makes one job.

        :param pattern: as in `subscribe`.
        :raises ForbiddenError: the caller lacks `subscribe` for all of the pattern, or `dequeue` for the queue.
        :raises UnavailableError: a hub has not confirmed the binding. Call again.

        Example::

            await client.queue("billing").bind("sales.#")
            await client.publish("sales.closed", {"id": 7}, at_least_once=True)
            job = await anext(client.queue("billing").work())
            assert (job.topic, job.payload) == ("sales.closed", {"id": 7})
            await job.ack()
        """
        wire.check_binding(self._name, pattern)
        await self._channel.ask(wire.Bind(self._name, self._scope, pattern))

    async def unbind(self, pattern: str) -> None:
        """Remove a binding, if it exists. Jobs stay, but messages that wait for a full or unreachable queue do not.

        :param pattern: exactly as it was bound.

        Example::

            await client.queue("billing").unbind("sales.#")
        """
        wire.check_binding(self._name, pattern)
        await self._channel.ask(wire.Bind(self._name, self._scope, pattern, removes=True))

    def work(self, *, within: float = 30.0, attempts: int = 5, ahead: int = 1, until_empty: bool = False) -> Jobs[T]:
        """Consume jobs as a worker. Several tasks may share the iterator.

        A job that is not of the queue's type is skipped and logged, which counts as an attempt. The loop ends after its
        current job when `until_stopped` sees a signal.

        The visibility timeout of a prefetched job starts when it is fetched. Prefetched jobs return to the queue,
        without being charged an attempt, at the first iteration after half of `within`, if the worker dies, or when an
        `async with` around the iterator ends.

        :param within: the visibility timeout: a job that is not acknowledged in so many seconds is redelivered. Up to
            one day.
        :param attempts: after so many deliveries, a job goes to the dead-letter queue `<name>.dead`.
        :param ahead: the prefetch count, 1 to 256.
        :param until_empty: end when no job is visible, without waiting for delayed jobs or those of other workers. If a
            hub fails during the loop, it waits for the jobs that were in transit to this worker.
        :returns: an iterator of `Job`, which is also a context manager.

        Example::

            await client.queue("resize").put("a.png", "b.png")
            async with client.queue("resize").work(within=60, ahead=10, until_empty=True) as jobs:
                async for job in jobs:
                    await job.ack()
        """
        if not (isinstance(within, int | float) and 0 < within <= TIME_S_MAX):
            raise InvalidInputError(f"expected a time over 0 and up to {TIME_S_MAX:g} s, got {within!r:.80}")
        for name, number, most in (("attempts", attempts, 1_000_000), ("ahead", ahead, JOBS_MAX)):
            if not (isinstance(number, int) and 1 <= number <= most):
                raise InvalidInputError(f"expected 1 to {most}, got {number!r:.80}", where=name)
        wait_ms = 0 if until_empty else round(WAIT_S * 1000)
        take = Take(self._name, self._scope, ahead, round(within * 1000), attempts, wait_ms, tells_begun=True)
        return working(Jobs(self._channel, take, self._kind), self._channel.middleware.layers(), self._name)


@explains_wrong_calls
class Job[T = Any]:
    """A delivered job. Settle it with `ack` or `nak` before its visibility timeout ends.

    :ivar payload: the job, as it was put.
    :ivar attempt: its delivery count, from 1.
    :ivar key: its ordering key, or an empty string.
    :ivar identity: the verified producer or None, as `Request.identity`.
    :ivar headers: those of `put` or `publish`.
    :ivar topic: that of its message, if a binding made the job. Else an empty string.
    :ivar failure: for a dead letter, its `reason` and its `attempts`. Else None.

    Example::

        await client.queue("invoices").put({"id": 7}, key="customer-7")
        async for job in client.queue("invoices").work(until_empty=True):
            assert (job.payload, job.attempt, job.key) == ({"id": 7}, 1, "customer-7")
            await job.ack()
    """

    def __init__(self, desk: QueueChannel, take: Take, given: GivenJob, ends_at: float, payload: T) -> None:
        self.payload = payload
        self.attempt = given.attempt - given.spared
        self.key = given.key
        self.identity = given.identity
        self.headers = decode_headers(given.headers)
        self.failure = given.failure
        self.topic = given.topic
        self.given = given
        self._channel = desk
        self._take = take
        self._ends_at = ends_at
        self._is_reported = False  # an ack, nak or extension implies that the job has begun

    def _begun_end(self) -> End | None:
        """Return the report that this job has begun, or None if the hub needs none."""
        if self._is_reported:
            return None
        return End(self.given.id, self.given.attempt, min(DAY_MS, ceil(self.left_s * 1000)), is_begun=True)

    @property
    def left_s(self) -> float:
        """Seconds until the visibility timeout ends, and another worker may get the job.

        Example::

            await client.queue("exports").put("march.csv")
            async for job in client.queue("exports").work(within=30, until_empty=True):
                print(f"{job.left_s:.0f} s left")
                await job.ack()
        """
        return max(0.0, self._ends_at - anyio.current_time())

    async def ack(self) -> None:
        """Acknowledge the job, and return when that is committed. The job is then never redelivered.

        Without a quorum, it retries until the visibility timeout ends. A late acknowledgement usually still counts.

        :raises ConflictError: the visibility timeout expired, and the job is a dead letter now, or it has a key and
            another worker has it.

        Example::

            await client.queue("sms").put("+15550100")
            async for job in client.queue("sms").work(until_empty=True):
                await job.ack()
        """
        await self._settle(FOREVER)

    async def nak(self, delay: float = 0.0, *, reason: str = "") -> None:
        """Reject the job, so that it is redelivered. The delivery counts as an attempt.

        :param delay: seconds before the job is visible again, up to one day.
        :param reason: why it failed. A dead letter keeps the first 256 bytes of the last one.

        Example::

            await client.queue("webhooks").put("order.paid")
            async for job in client.queue("webhooks").work(until_empty=True):
                await job.nak(delay=60, reason="the receiver responded with 503")
        """
        if not isinstance(reason, str):
            raise InvalidInputError(f"expected a string, got {reason!r:.80}: convert it with `str`", where="reason")
        await self._settle(_delay_ms(delay), wire.shortened_reason(reason))
        self._ends_at = 0.0

    async def extend(self) -> None:
        """Restart the visibility timeout. Call it periodically during a long job.

        :raises ConflictError: another worker has the job.

        Example::

            await client.queue("videos").put("talk.mp4")
            async for job in client.queue("videos").work(within=30, until_empty=True):
                await job.extend()
                await job.ack()
        """
        asked_at, take = anyio.current_time(), self._take
        end = End(self.given.id, self.given.attempt, take.within_ms, must=True)
        await self._channel.settle_at_any_hub(self._in_time(end))
        self._ends_at = asked_at + take.within_ms / 1000

    def _in_time(self, end: End) -> Settle:
        """Return a call whose decision may take a part of the time that the job has left."""
        take = self._take
        return Settle(take.queue, take.scope, (end,), min(take.within_ms, int(self.left_s * 1000)))

    async def _settle(self, free_ms: int, reason: str = "") -> None:
        """Send an ack or a nak, also if the caller is cancelled meanwhile."""
        end = End(self.given.id, self.given.attempt, free_ms, may_fail=True, reason=reason)
        self._channel.check_loop()
        self._is_reported = True
        self._channel.unsettled.remove(self)
        try:
            await self._tell(end)
        except anyio.get_cancelled_exc_class():
            self._channel.give_back(self._take, [end])
            raise

    async def _tell(self, end: End) -> None:
        """Send it to the pool. While the pool has no quorum, retry until the visibility timeout ends.

        The pool may only be slow. So the first attempt goes in a batch, and later ones give the decision more time.
        """
        take, channel = self._take, self._channel
        attempt = channel.together.add((Settle, take.queue, take.scope), (end,))
        while True:
            try:
                check_kept(await attempt, end, take.queue)
                return
            except MpregError as error:
                if not error.retryable or self.left_s <= 0:
                    raise
            await anyio.sleep(uniform(0, RETRY_S))
            attempt = channel.settle_at_any_hub(self._in_time(end), has_failed=True)


class Jobs[T = Any](Source[Job[T]]):
    """An iterator over jobs that fails over between hubs.

    Prefetched jobs are returned when the iterator is no longer referenced. After an `async with`, they are back in the
    queue.
    """

    def __init__(self, channel: QueueChannel, take: Take, kind: Any) -> None:
        super().__init__()
        self._channel = channel
        self._take = take
        self._lock = anyio.Lock(fast_acquire=True)
        self._ready: deque[Job[T]] = deque()
        self._kind = kind
        self._fetching: anyio.CancelScope | None = None
        channel.add(self)

    @property
    def has_running_job(self) -> bool:
        return bool(self.running and self._channel.unsettled)

    def prepare_stop(self, within_s: float) -> None:
        super().prepare_stop(within_s)
        self._take = replace(self._take, most=1)
        self.close()

    def stop(self) -> None:
        super().stop()
        self.close()
        if self._fetching is not None:
            self._fetching.cancel()

    def close(self) -> None:
        """Return the prefetched jobs to the queue, without waiting."""
        self._channel.give_back(self._take, [job.given.unseen for job in self._ready])
        self._ready.clear()

    __del__ = close

    async def __aenter__(self) -> Jobs[T]:
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()
        await self._channel.finish(ANSWER_S)

    async def __anext__(self) -> Job[T]:
        if not self._ready:
            self._channel.check_loop()
        job = await self._next_ready()
        if job is not None and job.given.is_ahead:
            try:
                await self._channel.begin(self._take, job)
            except BaseException:
                self._channel.give_back(self._take, [job.given.unseen])
                raise
        if job is None or self.is_stopped:
            self._ready.extend([job] if job else ())
            await self.__aexit__()
            raise StopAsyncIteration
        if self.is_stopping:
            self.close()  # a fetch from before the signal may have brought more
        self._channel.unsettled.add(job, self._take.queue, job._ends_at)
        return job

    async def _next_ready(self) -> Job[T] | None:
        """Return the next job, which is fetched if necessary, or None if the iterator is stopped."""
        async with self._lock:
            least_s = self._take.within_ms / 2000  # a job that waited here for longer than that goes to another worker
            while not self.is_stopped:
                if self._ready and self._ready[0].left_s > least_s:
                    return self._ready.popleft()
                with anyio.CancelScope() as self._fetching:
                    if self._ready:  # they have little time left, and no program saw them
                        await self.__aexit__()
                    await self._fetch()
                least_s = 0.0
        return None

    async def _fetch(self) -> None:
        """Fetch more jobs. Raises `StopAsyncIteration` if there are none and the worker does not wait.

        A job's visibility timeout begins when the hub proposed its delivery, which was after this call began.
        """
        take, channel = self._take, self._channel
        if not take.wait_ms:
            await channel.finish(ANSWER_S)  # the loop before may have given jobs back
        asked_at = anyio.current_time()
        try:
            given = await channel.take(take)
            assert isinstance(given, Given)
            if not given.jobs and not take.wait_ms:
                if not await channel.has_lost(take):
                    raise StopAsyncIteration
                await anyio.sleep(uniform(0, RETRY_S))
        except MpregError as error:
            if not error.retryable:
                raise
            if not error.definite:
                channel.lose(take)
            await anyio.sleep(uniform(0, RETRY_S))
            return
        ends_at = asked_at + (given.waited_ms + take.within_ms) / 1000
        for job in given.jobs:
            try:
                payload: Any = decode_payload(job.payload)
                fitting = (
                    payload if self._kind is ANYTHING else typed_value(payload, self._kind, take.queue, job.payload)
                )
                self._ready.append(Job(channel, take, job, ends_at, fitting))
            except (HandlerError, InvalidInputError) as error:
                if isinstance(error.__context__, TypeError):  # the type is wrong, and not the job
                    self._ready.clear()
                    channel.give_back(take, [each.unseen for each in given.jobs])
                    raise
                logger.warning("skipped a job, in attempt %d: %s", job.attempt, error, extra={"event": "JobLeftOut"})
                reason = wire.shortened_reason(error.message)
                channel.give_back(take, [End(job.id, job.attempt, UNFIT_MS, reason=reason)])
