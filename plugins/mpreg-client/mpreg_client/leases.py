"""Leases for locks and leader election: a linearizable key that its holder creates, and renews while it holds it.

The key expires a TTL after its last renewal. The deciding pool measures that time from when it learned of the renewal.
The holder counts from before it sent the renewal, so its own time ends first (Gray and Cheriton 1989, "Leases"). A
tenth of the TTL before that, the protected body is cancelled.

No lease is tied to a hub: if a hub fails, the next one renews. But no lock can stop a paused process that resumes too
late. So each holder gets a fencing token that is larger than all earlier ones, and the protected resource can refuse a
lower one (Kleppmann 2016, "How to do distributed locking").
"""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from math import inf
from random import uniform
from secrets import token_hex

import anyio

from mpreg_client.compat import race_for_lock
from mpreg_client.releases import GRANT_S, Release, Releases
from mpreg_client.runtime.background import DelayedTask, run_shielded
from mpreg_client.runtime.timers import loop_clock
from mpreg_client.state import KeyValueBase
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    InvalidInputError,
    LeaseLostError,
    MpregError,
    NotFoundError,
    RequestTimeoutError,
)

PLACES = "places"
"""The field in the values of a semaphore's keys that has its size."""

MARGIN = 0.1
"""Share of the TTL that a holder gives up, so that its body has ended when the lease expires."""

WAIT, RENEW, TRY, RETRY = 0.15, 0.3, 0.16, 0.04
"""Shares of the TTL: the long poll for the lock, the renewal interval, the timeout of one renewal, and the delay before
its retry. They allow three attempts to renew."""

WAIT_S_MAX, TRY_S_MAX = 30.0, 2.0
RETRY_S = 0.2
REQUEST_SHARE = 0.7
"""Share of the remaining time that one request may take, so that its response comes before the end."""

GIVE_BACK_S, GIVE_BACK_TRY_S = 5.0, 1.5
"""Timeouts for releasing a lock: in total, and for one attempt. A client leaves a frozen hub after 3 s."""

GIVE_UP_S = 0.25
"""Time for which a waiter that gives up waits for its release, in case it got the lock at the last moment."""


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
    ) -> None:
        self.token = 0
        self.is_lost = self.is_given_back = False
        self.trouble: MpregError | None = None  # why it is not acquired yet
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
        self._ends_at = 0.0
        self.pause_s = 0.0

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
        while self._entry is None:
            sent_at = self._now()
            # without a wait, a pool that is slow to decide would never answer in time
            left_s = inf if self.trouble is not None and not timeout_s else end - sent_at
            wait_s = max(0.0, min(WAIT * self._ttl_s, WAIT_S_MAX, REQUEST_SHARE * left_s))
            doubt_ends_at = self._release.doubt_ends_at
            self._release.doubt_ends_at = max(doubt_ends_at, sent_at + wait_s + GRANT_S)  # until it is answered
            try:
                entry = await self._try_acquire(wait_s)
            except ExistsError as error:
                self.trouble, self._release.doubt_ends_at = error, doubt_ends_at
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
                if self._now() - sent_at < RENEW * self._ttl_s:  # else ask again: that renews it
                    self._entry, self.token = entry, entry.index
                    self._extend(sent_at)

    async def _try_acquire(self, wait_s: float) -> StateEntry:
        """Try to acquire once. Hubs of an older release have no wait queue, and refuse `take`."""
        try:
            return await self._keys.take(self._key, self._value, ttl=self._ttl_s, wait=wait_s, scope=self._scope)
        except (InvalidInputError, NotFoundError):
            pass
        return await race_for_lock(
            self._keys, self._key, self._value, self._scope, ttl_s=self._ttl_s, timeout_s=TRY_S_MAX, retry_s=RETRY_S
        )

    # renewal

    async def keep(self, body: anyio.CancelScope) -> None:
        """Renew while the body runs. Cancel the body if the lease is about to expire, or is lost.

        :meta private:
        """
        try:
            while not self.is_lost and self.left_s > 0:
                with anyio.move_on_after(self.left_s):
                    await self._renew_and_wait()
            self.is_lost = self.is_lost or not self.is_given_back
        finally:  # without renewals, no body may go on
            body.cancel()

    async def _renew_and_wait(self) -> None:
        """Renew once, and wait until the next time."""
        sent_at = self._now()
        try:
            if await self._renewed(self._entry):
                self._extend(sent_at)
            else:
                self.is_lost = True
                return
        except MpregError as error:
            self.trouble = error
            self.pause_s = RETRY * self._ttl_s
        await anyio.sleep(self.pause_s)

    async def _renewed(self, entry: StateEntry | None) -> bool:
        """Renew the lease. Return False if another program holds the lock, or nobody does. Raises other errors."""
        assert entry is not None
        with anyio.move_on_after(min(TRY_S_MAX, TRY * self._ttl_s)):
            try:
                await self._keys.renew(self._key, entry.index, scope=self._scope, timeout=TRY_S_MAX)
            except (ConflictError, NotFoundError):
                return False
            return True
        raise RequestTimeoutError("a lease renewal timed out", where=self._key)

    def _extend(self, sent_at: float) -> None:
        self._ends_at = sent_at + (1 - MARGIN) * self._ttl_s
        self.pause_s = max(0.0, sent_at + RENEW * self._ttl_s - self._now())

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
        raise LeaseLostError(str(lease.trouble or "its lease expired, or another client holds it"))
