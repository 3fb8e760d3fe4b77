"""Read repair of restored keys, for linearizable operations.

A restore bypasses the engine, so a read barrier does not bring its keys. A member that was not there gets them by
gossip, which takes long on a thin link. Until it has compared a restored domain with the other members once, it
therefore asks them for a key before it calls that key absent. A domain that was never restored pays nothing.
"""

from contextlib import suppress

import anyio

from mpreg_core.errors import MpregError, NoQuorumError
from mpreg_node.api.watch_catchup import CatchUp, Span
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.keys import FullKey
from mpreg_node.runtime.driver import Driver

RETRY_S = 0.2


class RestoredKeys:
    """Tracks the restores of which this process run has all keys."""

    def __init__(self, driver: Driver, catch_ups: CatchUp) -> None:
        self._driver = driver
        self._catch_ups = catch_ups
        self._store = driver.core.itself.replication.store
        self._compared: dict[Span, Stamp] = {}  # domain -> the epoch of its restore
        self._comparing: set[Span] = set()

    def may_lack(self, full: FullKey) -> bool:
        """True if nothing is known here of a key that a restore may have written."""
        epoch = self._store.epoch(full)
        return epoch > 0 and not self._store.payload(full) and epoch > self._compared.get(_domain_of(full), 0)

    async def fetch(self, full: FullKey, timeout_s: float) -> None:
        """Merge other members' versions of a key. Raises `NoQuorumError`.

        Call it after a read barrier, which shows that this node knows its pool.
        """
        if (domain := _domain_of(full)) not in self._comparing:
            self._comparing.add(domain)
            self._driver.tasks.start_soon(self._compare, domain, self._store.epoch(full))
        with anyio.move_on_after(timeout_s):
            while True:
                proof = await self._catch_ups.shared_round(Span(full.scope, full.domain, full.key, is_prefix=False))
                if proof.has_all or (proof.has_majority and proof.runs) or not self.may_lack(full):
                    return
                await anyio.sleep(RETRY_S)
        message = "this node may lack keys of a restore, and the other members did not respond in time; retry"
        raise NoQuorumError(message, where=full.key, definite=True)

    async def _compare(self, domain: Span, epoch: Stamp) -> None:
        with suppress(MpregError):  # the next `fetch` tries again
            if await self._catch_ups.gather(domain):
                self._compared[domain] = epoch
        self._comparing.remove(domain)


def _domain_of(full: FullKey) -> Span:
    return Span(full.scope, full.domain, "", is_prefix=True)
