"""Leases for locks and leader election: a linearizable key that its holder creates, and renews while it holds it.

The key expires a TTL after its last renewal. The deciding pool measures that time from when it learned of the renewal.
The holder counts from before it sent the renewal, so its own time ends first (Gray and Cheriton 1989, "Leases"). A
tenth of the TTL before that, the protected body is cancelled.

A lease is kept whenever a decision takes less than a third of the TTL: a renewal is sent after 0.3 of it, or when the
previous one has succeeded, and may take all the time that is left. If it has no response soon, another attempt begins
beside it, in case that the first is lost.

No lease is tied to a hub: if a hub fails, the next one renews. But no lock can stop a paused process that resumes too
late. So each holder gets a fencing token that is larger than all earlier ones, and the protected resource can refuse a
lower one (Kleppmann 2016, "How to do distributed locking").
"""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from math import inf
from random import uniform
from secrets import token_hex

import anyio

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.locks.releases import GRANT_S, Release, Releases
from mpreg_client.runtime.background import DelayedTask, run_shielded
from mpreg_client.runtime.timers import loop_clock
from mpreg_client.wire.lease_times import MARGIN, RENEW, decision_s
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    LeaseLostError,
    MpregError,
    NotFoundError,
    RequestTimeoutError,
)

PLACES = "places"
"""The field in the values of a semaphore's keys that has its size."""

WAIT, TRY, RETRY = 0.15, 0.16, 0.04
"""Shares of the TTL: the long poll for the lock, the time in which a renewal is expected, and the delay before the next
attempt. They allow at least three attempts to renew."""

SLOW = 0.45
"""Share of the TTL that a grant may take. A renewal that is as slow then still comes in time."""

WAIT_S_MAX, TRY_S_MAX = 30.0, 2.0
RETRY_S = 0.2
REQUEST_SHARE = 0.7
"""Share of the remaining time that one request may take, so that its response comes before the end."""

GIVE_BACK_S, GIVE_BACK_TRY_S = 5.0, 1.5
"""Timeouts for releasing a lock: in total, and for one attempt. A client leaves a frozen hub after 3 s."""

GIVE_UP_S = 0.25
"""Time for which a waiter that gives up waits for its release, in case it got the lock at the last moment."""


def next_wait_s(last_s: float, ttl_s: float) -> float:
    """Return the long poll of a waiter whose last one was too short for the pool to decide."""
    return min(max(WAIT * ttl_s, 2 * last_s), SLOW * ttl_s, WAIT_S_MAX)


class Lease:
    """A held lock, leadership or semaphore permit.

    :ivar token: the fencing token. It is larger than that of every earlier holder of the same lock, so a resource can
        refuse writes with a lower one.

    Example::

        async with client.lock("ledger") as first:
            pass
        async with client.lock("ledger") as second:
            assert second.token > first.token
    """

    def __init__(
        self,
        keys: KeyValueBase,
        key: str,
        who: str,
        ttl_s: float,
        scope: Scope,
        releases: Releases | None = None,
        places: int = 0,
        refusal: Callable[[], MpregError | None] = lambda: None,
    ) -> None:
        self.token = 0
        self.is_lost = self.is_given_back = False
        self.trouble: MpregError | None = None  # why it is not acquired or renewed yet
        self._refusal = refusal  # why no hub accepts the client, such as an expired token
        self._has_ended = False  # the pool has said so
        self._keys = keys
        self._key = key
        self._value = {"holder": who, "since": round(time.time(), 3), "id": token_hex(8)}
        if places:
            self._value[PLACES] = places
        self._release = Release(keys, key, scope, self._value, ttl_s)
        self._releases = releases
        self._ttl_s = ttl_s
        self._scope: Scope = scope
        self._entry: StateEntry | None = None
        self._now = loop_clock()
        self._ends_at = self._renew_at = 0.0
        self._pause: anyio.CancelScope  # the wait for the next attempt to renew

    @property
    def left_s(self) -> float:
        """Seconds for which the lease is certainly held, even without a renewal. 0 if it is lost or released.

        Example::

            async with client.lock("ledger", ttl=15) as lease:
                assert 0 < lease.left_s <= 15
        """
        return 0.0 if self.is_lost or self.is_given_back else max(0.0, self._ends_at - self._now())

    # acquisition

    async def take(self, timeout_s: float = inf) -> None:
        """Wait in the lock's queue, and acquire it. Raises errors that are not retryable.

        Within `timeout_s`, `trouble` names the holder. With 0, it ends as soon as another holder is known.

        :meta private:
        """
        end = self._now() + timeout_s
        most_s = usual_s = min(WAIT * self._ttl_s, WAIT_S_MAX)
        while self._entry is None:
            sent_at = self._now()
            # without a wait, a pool that is slow to decide would never answer in time
            left_s = inf if self.trouble is not None and not timeout_s else end - sent_at
            wait_s = max(0.0, min(most_s, REQUEST_SHARE * left_s))
            most_s = next_wait_s(wait_s, self._ttl_s)
            doubt_ends_at = self._release.doubt_ends_at
            self._release.doubt_ends_at = max(doubt_ends_at, sent_at + wait_s + GRANT_S)  # until it is answered
            try:
                entry = await self._keys.take(self._key, self._value, ttl=self._ttl_s, wait=wait_s, scope=self._scope)
            except ExistsError as error:
                self.trouble, self._release.doubt_ends_at, most_s = error, doubt_ends_at, usual_s
                if self._now() >= end:  # a request without a wait completes before a cancellation arrives
                    return  # else retry at once, to keep the position in the wait queue
            except MpregError as error:
                if error.definite:
                    self._release.doubt_ends_at = doubt_ends_at
                if not error.retryable:
                    raise
                self.trouble = error
                await anyio.sleep(uniform(RETRY_S / 2, RETRY_S))
            else:
                self._release.doubt_ends_at = doubt_ends_at
                if self._now() - sent_at < SLOW * self._ttl_s:  # else ask again: that renews it
                    self._entry, self.token = entry, entry.index
                    self._extend(sent_at)

    # renewal

    @property
    def pause_s(self) -> float:
        """Seconds until the next renewal is due.

        :meta private:
        """
        return max(0.0, self._renew_at - self._now())

    async def keep(self, body: anyio.CancelScope) -> None:
        """Renew while the body runs. Cancel the body if the lease is about to expire, or is lost.

        :meta private:
        """
        try:
            async with anyio.create_task_group() as attempts:
                attempts.cancel_scope.deadline = self._now() + self.left_s
                while self.left_s > 0:
                    patience_s = min(TRY_S_MAX, TRY * self._ttl_s) + RETRY * self._ttl_s
                    with anyio.move_on_after(patience_s) as self._pause:
                        attempts.start_soon(self._renew, attempts.cancel_scope)
                        await anyio.sleep_forever()
            self.is_lost = self.is_lost or not self.is_given_back
        finally:  # without renewals, no body may go on
            body.cancel()

    async def _renew(self, keeping: anyio.CancelScope) -> None:
        """Make one attempt. Its success extends `keeping`, also if later attempts have begun meanwhile."""
        sent_at, pause = self._now(), self._pause
        try:
            await self._keys.renew(self._key, self.token, scope=self._scope, timeout=decision_s(self._ttl_s))
        except ConflictError, NotFoundError:
            self.is_lost = self._has_ended = True
            keeping.cancel()
        except MpregError as error:
            if self._renew_at <= sent_at:  # else another attempt has succeeded since
                self.trouble = error
                pause.deadline = min(pause.deadline, self._now() + RETRY * self._ttl_s)  # if it is the latest
        else:
            if self.left_s > 0:
                self._extend(sent_at)
                keeping.deadline, self._pause.deadline = self._ends_at, self._renew_at

    def _extend(self, sent_at: float) -> None:
        self.trouble = None
        self._ends_at = max(self._ends_at, sent_at + (1 - MARGIN) * self._ttl_s)
        self._renew_at = max(self._renew_at, sent_at + RENEW * self._ttl_s)

    def why_lost(self) -> str:
        """Return the reason why the lease has ended.

        :meta private:
        """
        if self._has_ended:
            return "its lease expired, or another client holds it"
        return f"{self._key} was not renewed in time: {self._refusal() or self.trouble or 'a lease renewal timed out'}"

    async def give_back(self) -> None:
        """Release the lock, also if it was only requested. After a timeout, continue in the background.

        :meta private:
        """
        self.is_given_back, self._release.entry = True, self._entry
        try:
            if not self.is_lost:
                end = self._now() + (GIVE_BACK_S if self._entry is not None else GIVE_UP_S)
                await run_shielded(partial(self._give_back_by, end))
        finally:
            if not self._release.is_done and self._releases is not None:
                self._releases.add(self._release)

    async def _give_back_by(self, end: float) -> None:
        while (now := self._now()) < end:
            with anyio.CancelScope(deadline=min(end, now + GIVE_BACK_TRY_S), shield=True):
                if await self._release.attempt() or (self._release.trouble and self._release.trouble.definite):
                    return  # a stopped node refuses every retry
                await anyio.sleep(uniform(RETRY_S / 2, RETRY_S))


@asynccontextmanager
async def held(lease: Lease, timeout_s: float | None) -> AsyncIterator[Lease]:
    """Hold a lock while the context is open. With a time-out of 0, only try it: the answer may still take a while."""
    answer_s = TRY_S_MAX if timeout_s == 0 else timeout_s
    try:
        with nullcontext() if answer_s is None else anyio.move_on_after(answer_s):
            await lease.take(inf if timeout_s is None else timeout_s)
        if not lease.token:
            raise lease.trouble or RequestTimeoutError(
                f"no answer in {answer_s:g} s, so the state of the lock is unknown"
            )
        with anyio.CancelScope() as body:
            renewing = DelayedTask(lease.pause_s, partial(lease.keep, body))
            try:
                yield lease
                lease.is_lost = lease.is_lost or not lease.left_s  # the body blocked the event loop for too long
            finally:
                renewing.cancel()
        lease.is_lost = lease.is_lost or body.cancelled_caught
    finally:
        await lease.give_back()
    if lease.is_lost:
        raise LeaseLostError(lease.why_lost())
