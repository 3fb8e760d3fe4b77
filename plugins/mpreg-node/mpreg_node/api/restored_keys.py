"""Read repair of restored keys, for linearizable operations.

A restore bypasses the engine, so a read barrier does not bring its keys. A member that was not there gets them by
gossip, which takes long on a thin link. A member that learns of a restore therefore compares its domain with the other
members once. Until then, it asks them for a key before it calls that key absent.

After a restart, the restore is no news. The member then begins that comparison only if gossip finds keys missing.
"""

from contextlib import suppress

import anyio

from mpreg_core.errors import MpregError, NoQuorumError
from mpreg_node.api.watch_catchup import CatchUp, Span
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.runtime.driver import Driver

RETRY_S = 0.2

SILENT_S = 10.0
"""A comparison does without a member that does not respond, once gossip has found nothing missing for so long."""


class RestoredKeys:
    """Tracks the restored domains of which this node may lack keys."""

    def __init__(self, driver: Driver, catch_ups: CatchUp) -> None:
        self._driver = driver
        self._catch_ups = catch_ups
        self._core = driver.core.itself
        self._store = self._core.replication.store
        self._is_comparing: dict[tuple[Span, Stamp], bool] = {}  # by domain and epoch, from the comparison's start

    def on_restore(self) -> None:
        """Begin to compare the domains whose restore this process run has learned of."""
        replication = self._core.replication
        for mark in replication.scopes.everywhere(RESTORED):
            is_news = self._store.payload(mark) and self._store.revision_of(mark) > replication.first_revision
            if is_news and mark.pool in self._core.state.deciding:
                self._begin(_domain_of(mark), self._store.epoch(mark))

    def may_lack(self, full: FullKey) -> bool:
        """True if nothing is known here of a key that a restore may have written."""
        if not (epoch := self._store.epoch(full)) or self._store.payload(full):
            return False
        is_comparing = self._is_comparing.get((_domain_of(full), epoch))
        return self._is_fetching(full) if is_comparing is None else is_comparing

    async def fetch(self, full: FullKey, timeout_s: float) -> None:
        """Merge other members' versions of a key. Raises `NoQuorumError`.

        Beyond a majority, a member that does not respond is awaited only while gossip finds keys missing.
        """
        self._begin(_domain_of(full), self._store.epoch(full))
        span = Span(full.scope, full.domain, full.key, is_prefix=False)
        with anyio.move_on_after(timeout_s):
            while self.may_lack(full):
                proof = await self._catch_ups.shared_round(span)
                if proof.has_majority and (proof.has_all or not self._is_fetching(full)):
                    return
                await anyio.sleep(RETRY_S)
        if self.may_lack(full):
            message = "this node may lack restored keys, and the other members did not respond in time; retry"
            raise NoQuorumError(message, where=full.key, definite=True)

    def _is_fetching(self, full: FullKey) -> bool:
        stack = self._core.state.stacks.get(full.pool)
        return stack is not None and stack.repair_bytes() > 0

    def _begin(self, domain: Span, epoch: Stamp) -> None:
        if (domain, epoch) not in self._is_comparing:
            self._is_comparing[domain, epoch] = True
            self._driver.tasks.start_soon(self._compare, domain, epoch)

    async def _compare(self, domain: Span, epoch: Stamp) -> None:
        lacked_s = anyio.current_time()
        with suppress(MpregError):  # the node stops
            while not ((proof := await self._catch_ups.shared_round(domain)).has_majority and proof.has_all):
                if self._is_fetching(domain.full):
                    lacked_s = anyio.current_time()
                elif anyio.current_time() - lacked_s >= SILENT_S:
                    break
                await anyio.sleep(RETRY_S)
        self._is_comparing[domain, epoch] = False


def _domain_of(full: FullKey) -> Span:
    return Span(full.scope, full.domain, "", is_prefix=True)
