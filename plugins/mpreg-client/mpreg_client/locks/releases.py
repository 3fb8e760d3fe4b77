"""Releases a lock that its program does not want any more, whether the program got it or only asked for it.

A waiter that gives up may be granted the lock at that moment, or a little later. So the release goes on in the
background, until no request of the waiter can be granted any more.
"""

import logging
from functools import partial

import anyio

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.runtime.background import spawn_detached
from mpreg_client.runtime.hub_hedge import at_any_hub
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope, StateEntry
from mpreg_core.backoff import Backoff
from mpreg_core.errors import ConflictError, MpregError, NotFoundError

logger = logging.getLogger("mpreg.leases")

READ_S = 2.0
GRANT_S = 3.0
"""Time in which a grant may still be committed after the wait of its request has ended."""

HEDGE_S = 1.0
"""Time after which a client asks its other hubs, too. A holder gives its first attempts 1.5 s."""

RETRY_S = Backoff(0.25, 4.0)
CLOSE_S = 2.0
"""Time in which a client or node that closes makes the last attempts."""


class Release:
    """The release of the key that a program has asked for with a unique `value`.

    `entry` is the key, if the program got it. Until `doubt_ends_at`, a request without an answer may be granted.
    `trouble` is why the last attempt failed.
    """

    def __init__(self, keys: KeyValueBase, key: str, scope: Scope, value: Json, ttl_s: float) -> None:
        self._keys = keys
        self._key = key
        self._scope: Scope = scope
        self._value = value
        self._ttl_s = ttl_s
        self.entry: StateEntry | None = None
        self.doubt_ends_at = 0.0
        self.is_done = False
        self.trouble: MpregError | None = None

    async def attempt(self) -> bool:
        """Try once. Return True if the program does not hold the key now, or if no attempt can succeed."""
        is_last = anyio.current_time() >= self.doubt_ends_at
        try:
            with at_any_hub(self._scope, HEDGE_S):
                held = self.entry or await self._keys.get(
                    self._key, scope=self._scope, consistency="linearizable", timeout=READ_S
                )
                if held.value == self._value:
                    await self._keys.delete(
                        self._key, scope=self._scope, if_version=held.version, consistency="linearizable"
                    )
        except ConflictError, NotFoundError:
            pass  # it is free, an earlier attempt did it, or its time was over
        except MpregError as error:
            logger.info("the lock %s was not released: %s", self._key, error, extra={"event": "LockKept"})
            self.trouble, self.is_done = error, not error.retryable
            return self.is_done
        self.entry, self.is_done = None, is_last
        return True

    async def run(self) -> None:
        """Try until it is done, or until the lease has expired anyway."""
        pause_s = RETRY_S.first
        with anyio.CancelScope(deadline=max(anyio.current_time(), self.doubt_ends_at) + self._ttl_s):
            while not self.is_done:
                await self.attempt()
                await anyio.sleep(0 if self.is_done else pause_s)
                pause_s = RETRY_S.after(pause_s)


class Releases:
    """The releases that a client or node runs in the background."""

    def __init__(self) -> None:
        self._running: dict[Release, anyio.CancelScope] = {}
        self._is_closed = False

    def add(self, release: Release) -> None:
        """Go on with a release."""
        if not self._is_closed:
            self._running[release] = scope = anyio.CancelScope()
            spawn_detached(partial(self._run, release, scope))

    async def _run(self, release: Release, scope: anyio.CancelScope) -> None:
        try:
            with scope:
                await release.run()
        finally:
            self._running.pop(release, None)

    async def close(self, *, is_connected: bool = True) -> None:
        """End all releases, after one more attempt each."""
        self._is_closed, running = True, dict(self._running)
        for scope in running.values():
            scope.cancel()
        if running and is_connected:
            with anyio.move_on_after(CLOSE_S, shield=True):
                async with anyio.create_task_group() as tasks:
                    for release in running:
                        tasks.start_soon(release.attempt)
