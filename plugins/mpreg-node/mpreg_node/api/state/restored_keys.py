"""Read repair of restored keys, for linearizable operations.

A restore bypasses the engine, so a read barrier does not bring its keys. A member that was not there gets them by
gossip, which takes long on a thin link. A member that may lack some (`features/state/restores.py`) therefore compares
its domain with other members, until a comparison proves that it has them all. Until then, it asks for a key before it
calls that key absent.
"""

from contextlib import suppress
from itertools import count

import anyio

from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError, NoQuorumError
from mpreg_node.api.state.watch_catchup import CatchUp, Span
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.features.state.restores import Progress
from mpreg_node.runtime.driver import Driver

RETRY_S = Backoff(0.2, 5.0)


class RestoredKeys:
    """Compares the restored domains of which this node may lack keys."""

    def __init__(self, driver: Driver, catch_ups: CatchUp) -> None:
        self._driver = driver
        self._catch_ups = catch_ups
        self._replication = driver.core.itself.replication
        self._restores = self._replication.restores
        self._comparing: set[Span] = set()

    def compare(self) -> None:
        """Begin the comparisons that are needed, because this node has learned of a restore, or has a new pool."""
        for mark in self._replication.scopes.everywhere(RESTORED):
            self._begin(mark)

    def may_lack(self, full: FullKey) -> bool:
        """True if nothing is known here of a key that a restore may have written."""
        store = self._replication.store
        return bool(store.epoch(full)) and not store.payload(full) and self._restores.is_incomplete(full)

    async def fetch(self, full: FullKey, timeout_s: float, grace_s: float = 0.0) -> None:
        """Merge other members' versions of a key. Raises `NoQuorumError`.

        The last `grace_s` of the timeout are not spent on a member that is known to be away.
        """
        end_s = anyio.current_time() + timeout_s - grace_s
        span = Span(full.scope, full.domain, full.key, is_prefix=False)
        with anyio.move_on_after(timeout_s):
            while self.may_lack(full):
                if (await self._catch_ups.shared_round(span)).has_restored:
                    return
                if anyio.current_time() + RETRY_S.first >= end_s and self._restores.is_source_away(full):
                    break
                await anyio.sleep(RETRY_S.first)
        if self.may_lack(full):
            message = (
                "this node may lack restored keys, and no member that has them all responded in time; "
                "retry, or see `mpreg doctor`"
            )
            raise NoQuorumError(message, where=full.key, definite=True)

    def _begin(self, full: FullKey) -> None:
        domain = Span(full.scope, full.domain, "", is_prefix=True)
        if domain not in self._comparing and self._restores.is_incomplete(full):
            self._comparing.add(domain)
            self._driver.tasks.start_soon(self._compare, domain)

    async def _compare(self, domain: Span) -> None:
        attempts = count()
        with suppress(MpregError):  # the node stops
            while self._restores.is_incomplete(domain.full):
                epoch = self._restores.epoch(domain.full)
                self._note(domain, epoch, self._restores.progress(domain.full))  # so that a restart keeps it
                proof = await self._catch_ups.shared_round(domain)
                self._note(domain, epoch, "complete" if proof.has_restored else "no_source")
                if not proof.has_restored:
                    await anyio.sleep(RETRY_S.delay(next(attempts)))
        self._comparing.remove(domain)

    def _note(self, domain: Span, epoch: Stamp, progress: Progress) -> None:
        with self._driver.step() as core:
            core.replication.restores.note(domain.full, epoch, progress)
