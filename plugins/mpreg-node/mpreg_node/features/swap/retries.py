"""Retries a swap that met an earlier swap to the same strategy.

Two operators may request the same at once. Or the pool had no quorum, and an earlier proposal was committed late.
"""

from collections.abc import Callable

from msgspec import Struct

from mpreg_core import Family, MpregError, PoolId
from mpreg_node.features.swap.outcomes import Answer, undecided
from mpreg_node.features.swap.record import Strategies


class SwapRetry(Struct, frozen=True):
    """`begin` is called as soon as the pool is free. If it is not free at `until_ms`, `answer` gets an error."""

    pool: PoolId
    family: Family
    until_ms: int
    answer: Answer
    begin: Callable[[], None]

    def is_over(self, pool: PoolId, known: Strategies, wall_ms: int) -> bool:
        """Look whether it can begin now. True if there is nothing more to wait for."""
        if pool != self.pool or (known.swap is not None and wall_ms < self.until_ms):
            return False
        if known.swap is not None:
            self.answer(undecided(pool, self.family))
            return True
        try:
            self.begin()
        except MpregError as error:
            self.answer(error)
        return True
