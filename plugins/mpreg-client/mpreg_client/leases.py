"""Locks and leaders: a linearizable key that its holder took, and renews for as long as it wants to be the holder.

The key ends a time to live after its last renewal. The pool that decides measures this time, from the moment when it
learned of the renewal. The holder counts from before it asked, so its own time is over first (Gray and Cheriton 1989,
"Leases"). A tenth before that, the body that the lock protects is cancelled.

Nothing of this is tied to a hub: if a hub fails, the next one renews. But no lock can stop a program that was frozen
and goes on too late. Therefore each holder has a token that is larger than all earlier ones, and what the lock protects
can refuse a lower one (Kleppmann 2016, "How to do distributed locking").
"""

import logging
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from math import inf
from random import uniform
from secrets import token_hex

import anyio

from mpreg_client.runtime.background import Later, despite_cancel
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

logger = logging.getLogger("mpreg.leases")

MARGIN = 0.1
"""The share of its time to live that a holder gives up, so that its body has ended when the time is over."""

WAIT, RENEW, TRY, RETRY = 0.15, 0.3, 0.16, 0.04
"""Shares of the time to live: how long one question for the lock may wait, how long after it a holder renews, for one
try, and between two tries. So a holder can try three times."""

TRY_S_MAX = 2.0
RETRY_S = 0.2
ASK_SHARE = 0.7
"""One question takes so much of the time that is left, so that its answer comes before the end."""

GIVE_BACK_S, GIVE_BACK_TRY_S = 5.0, 1.5
"""How long a holder tries to give the lock back, and how long one try takes. A client leaves a frozen hub after 3 s."""

GIVE_UP_S = 0.25
"""Whoever stops waiting makes sure for so long that it did not get the lock at the last moment."""


class Lease:
    """What the holder of a lock has. `token` is larger than that of every earlier holder of the same lock."""

    def __init__(self, keys: KeyValueBase, key: str, who: str, ttl_s: float, scope: Scope) -> None:
        self.token = 0
        self.is_lost = self.is_given_back = False
        self.trouble: MpregError | None = None  # why it is not there yet
        self._keys = keys
        self._key = key
        self._value = {"holder": who, "since": round(time.time(), 3), "id": token_hex(8)}
        self._ttl_s = ttl_s
        self._scope: Scope = scope
        self._entry: StateEntry | None = None
        self._now = loop_clock()
        self._ends_at = 0.0
        self.pause_s = 0.0

    @property
    def left_s(self) -> float:
        """For how many more seconds the lock is certainly held, even if nobody renews it. 0 if it is lost."""
        return 0.0 if self.is_lost or self.is_given_back else max(0.0, self._ends_at - self._now())

    # taking

    async def take(self, timeout_s: float = inf) -> None:
        """Wait until it is this program's turn, and have the lock. Raises errors that stay.

        Within `timeout_s`, `trouble` says who has it. With 0, this ends as soon as somebody is known to have it.
        """
        end = self._now() + timeout_s
        while self._entry is None:
            asked_at = self._now()
            wait_s = max(0.0, min(WAIT * self._ttl_s, ASK_SHARE * (end - asked_at)))
            try:
                entry = await self._asked(wait_s)
            except ExistsError as error:
                self.trouble = error
                if not timeout_s:
                    return  # else ask again at once, to keep the place in the line
            except MpregError as error:
                if not error.retryable:
                    raise
                self.trouble = error
                await anyio.sleep(uniform(RETRY_S / 2, RETRY_S))
            else:
                if self._now() - asked_at < RENEW * self._ttl_s:  # else ask again: that renews it
                    self._entry, self.token = entry, entry.index
                    self._extend(asked_at)

    async def _asked(self, wait_s: float) -> StateEntry:
        """Ask once. Hubs of an older version keep no line: there, whoever asks first has the lock."""
        try:
            return await self._keys.take(self._key, self._value, ttl=self._ttl_s, wait=wait_s, scope=self._scope)
        except (InvalidInputError, NotFoundError):
            pass
        try:
            return await self._keys.put(
                self._key, self._value, scope=self._scope, if_absent=True, timeout=TRY_S_MAX, ttl=self._ttl_s
            )
        except ExistsError:
            await anyio.sleep(uniform(RETRY_S / 2, RETRY_S))
            raise

    async def _found(self) -> StateEntry | None:
        """The lock as the pool decided last. None if it is free."""
        try:
            return await self._keys.get(self._key, scope=self._scope, consistency="linearizable", timeout=TRY_S_MAX)
        except NotFoundError:
            return None

    # holding

    async def keep(self, body: anyio.CancelScope) -> None:
        """Renew for as long as the body runs. If the time is nearly over, or somebody else has the lock, cancel it."""
        try:
            while not self.is_lost and self.left_s > 0:
                with anyio.move_on_after(self.left_s):
                    await self._keep_on()
            self.is_lost = self.is_lost or not self.is_given_back
        finally:  # without renewals, no body may go on
            body.cancel()

    async def _keep_on(self) -> None:
        """Renew once, and wait until the next time."""
        asked_at = self._now()
        try:
            if await self._renewed(self._entry):
                self._extend(asked_at)
            else:
                self.is_lost = True
                return
        except MpregError as error:
            self.trouble = error
            self.pause_s = RETRY * self._ttl_s
        await anyio.sleep(self.pause_s)

    async def _renewed(self, entry: StateEntry | None) -> bool:
        """Renew the lock. False if somebody else has it, or nobody. Raises other errors."""
        assert entry is not None
        with anyio.move_on_after(min(TRY_S_MAX, TRY * self._ttl_s)):
            try:
                await self._keys.renew(self._key, entry.index, scope=self._scope, timeout=TRY_S_MAX)
            except (ConflictError, NotFoundError):
                return False
            return True
        raise RequestTimeoutError("a renewal was not answered in time", where=self._key)

    def _extend(self, asked_at: float) -> None:
        self._ends_at = asked_at + (1 - MARGIN) * self._ttl_s
        self.pause_s = max(0.0, asked_at + RENEW * self._ttl_s - self._now())

    async def give_back(self) -> None:
        """Free the lock, also if it was only asked for. If no hub does it in time, it is free when its time is over."""
        self.is_given_back = True
        if self.is_lost:
            return
        end = self._now() + (GIVE_BACK_S if self._entry is not None else GIVE_UP_S)
        await despite_cancel(partial(self._give_back_by, end))

    async def _give_back_by(self, end: float) -> None:
        while (now := self._now()) < end:
            with anyio.CancelScope(deadline=min(end, now + GIVE_BACK_TRY_S), shield=True):
                if await self._given_back():
                    return
                await anyio.sleep(uniform(RETRY_S / 2, RETRY_S))

    async def _given_back(self) -> bool:
        """Try to free the lock. False if a further try may help: perhaps the hub failed, and there is another one."""
        try:
            held = self._entry or await self._found()
            if held is not None and held.value == self._value:
                await self._keys.delete(
                    self._key, scope=self._scope, if_version=held.version, consistency="linearizable"
                )
        except (ConflictError, NotFoundError):
            pass  # an earlier try did it, or its time was over
        except MpregError as error:
            logger.info("the lock %s was not given back: %s", self._key, error, extra={"event": "LockKept"})
            return error.definite or not error.retryable  # a node that has stopped says no, and always will
        return True


@asynccontextmanager
async def held(lease: Lease, timeout_s: float | None) -> AsyncIterator[Lease]:
    """Hold a lock while the context is open. With a time-out of 0, only try it: the answer may still take a while."""
    answer_s = TRY_S_MAX if timeout_s == 0 else timeout_s
    try:
        with nullcontext() if answer_s is None else anyio.move_on_after(answer_s):
            await lease.take(inf if timeout_s is None else timeout_s)
        if not lease.token:
            raise lease.trouble or RequestTimeoutError(
                f"no answer in {answer_s:g} s, so nobody knows whether the lock is free"
            )
        with anyio.CancelScope() as body:
            renewing = Later(lease.pause_s, partial(lease.keep, body))
            try:
                yield lease
                lease.is_lost = lease.is_lost or not lease.left_s  # the body blocked the event loop for too long
            finally:
                renewing.cancel()
        lease.is_lost = lease.is_lost or body.cancelled_caught
    finally:
        await lease.give_back()
    if lease.is_lost:
        raise LeaseLostError(str(lease.trouble or "its time was over, or somebody else has it"))
