"""Async API of the feature `swap`: `node.feature("swap")`, which the HTTP API uses."""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import anyio

from mpreg_core import Family, MpregError, NodeId, PoolId, ns
from mpreg_node import FeatureAccess
from mpreg_node.api.rpc import answering
from mpreg_node.builtin.swap.tickets import Tickets
from mpreg_node.builtin.swap.transport_swap import TransportSwap
from mpreg_node.builtin.swap.trial import PATIENCE_S, Trial, Tried, TryCall
from mpreg_node.features.requests.balancing.balancers import ServiceBalancer
from mpreg_node.features.swap.comparison import CompareCall, Compared
from mpreg_node.features.swap.feature import Swaps
from mpreg_node.features.swap.outcomes import AtWork, Swapped, refusal
from mpreg_node.features.swap.record import Pick

COMPARE = "mpreg.swap.compare"
"""Internal service that compares a shadow strategy with the active one."""

TRY = "mpreg.swap.try"
"""Internal service that loads a strategy, and tests an engine's connection to its external service."""

logger = logging.getLogger("mpreg.swap")


class SwapApi:
    """Swap operations of a running node."""

    def __init__(self, swaps: Swaps, access: FeatureAccess) -> None:
        self._swaps = swaps
        self._access = access
        self._tickets = Tickets(access)
        self._transport_swap = TransportSwap(swaps, access, self._tickets)
        swaps.on_change = lambda text: logger.info(text, extra={"event": "StrategyActivated"})
        access.serve(COMPARE, answering(CompareCall, self._compare))
        access.serve(TRY, answering(TryCall, self._tried))
        for each in self.all():
            if each.strategy != each.configured:
                text = "%s runs %s as its %s, as the pool has committed; the configuration of this node names %s"
                arguments = each.pool, each.strategy, each.family, each.configured
                logger.warning(text, *arguments, extra={"event": "ConfigDoubted"})

    def all(self) -> Sequence[AtWork]:
        """Return the strategies of this node's pools, the lowest pool first."""
        plan, pools = self._access.in_force()[0], {pool.id: pool for pool in self._access.node.status().pools}
        transports = [
            AtWork(
                pool.id, "transport", pool.strategies["transport"], "",
                plan.resolved.pools[pool.tier]["transport"].spec.name, self._swaps.strategies(pool.id).epoch,
            )
            for pool in pools.values()
        ]  # fmt: skip
        balancers = [
            AtWork(
                pool.id, "balancer", self._swaps.balancers.of_pool(pool.tier).strategy, "",
                self._swaps.balancers.configured(pool.tier).strategy, self._swaps.strategies(pool.id).epoch,
            )
            for pool in pools.values()
        ]  # fmt: skip
        return sorted([*self._swaps.at_work(), *transports, *balancers], key=lambda each: [*pools].index(each.pool))

    def balancers(self) -> Sequence[ServiceBalancer]:
        """Return the balancers that this node uses, by service."""
        return self._swaps.balancers.at_work()

    async def swap(
        self,
        pool: PoolId,
        family: Family,
        strategy: str,
        options: Mapping[str, Any] | None = None,
        *,
        dry_run: bool = False,
        timeout: float = 30.0,
        shadow: float = 0.0,
    ) -> Swapped:
        """Change a strategy of a pool of this node, and wait until it leads here.

        `dry_run`: only ask all members whether they could run it. If the members did not all run it after `timeout`,
        the old one goes on. `shadow`: for so many seconds, the new strategy only works beside the old one,
        and `compare` shows what it would do. The next swap in the pool ends a shadow, and `end_shadow` does so, too.

        Raises `ConflictError`, `InvalidInputError`, `NotFoundError`, `UnavailableError`.
        """
        pick = self._swaps.reconciler.pick(family, strategy, options) if options else Pick(strategy)
        within_ns = ns(shadow or timeout)

        def begin(_: object, answer: Any, *, dry_run: bool = dry_run) -> None:
            self._swaps.swap(answer, pool, family, pick, within_ns=within_ns, dry_run=dry_run, shadow=shadow > 0)

        await self._access.perform(partial(begin, dry_run=True))
        with self._tickets.ticket() as ticket:
            if family == "transport":
                await self._transport_swap.check(pool, pick, ticket, timeout)
            else:
                await self._try(pool, family, pick, ticket)
        outcome: Swapped = await self._access.perform(begin)
        return outcome

    async def _try(self, pool: PoolId, family: Family, pick: Pick, ticket: str) -> None:
        """Run a trial at all members. Raise an error if one cannot create a balancer, or reach an engine's store."""
        call, lacks = TryCall(pool, pick.use, pick.options, ticket, family), dict[NodeId, Tried]()

        async def ask(member: NodeId) -> None:
            try:
                found = await self._access.ask(member, TRY, call, Tried, timeout_s=2 * PATIENCE_S, idempotent=True)
            except MpregError as error:
                found = Tried(error.message, error.retryable)
            if found.problem and trial is not None and trial.counts:
                lacks[member] = found

        trial = self._trial(pool, family, pick)
        if trial is not None:
            async with anyio.create_task_group() as tasks:
                for member in self._swaps.members(pool):
                    tasks.start_soon(ask, member)
        if lacks:
            why = {member: lacks[member].problem for member in sorted(lacks)}
            raise refusal(pool, why, may_pass=all(each.may_pass for each in lacks.values()))

    async def _tried(self, call: TryCall) -> Tried:
        await self._tickets.check(call.ticket)
        trial = self._trial(call.pool, call.family, Pick(call.use, call.options))
        return Tried() if trial is None else await trial.run()

    def _trial(self, pool: PoolId, family: Family, pick: Pick) -> Trial | None:
        subject = self._swaps.trial(pool, family, pick)
        return None if subject is None else Trial(*subject)

    async def compare(self, pool: PoolId) -> Sequence[Compared]:
        """Compare the shadow strategy with the active one, at each member of a pool of this node."""
        members = self._swaps.members(pool)
        found = {member: Compared(member) for member in members}

        async def ask(member: NodeId) -> None:
            with suppress(MpregError):
                call = CompareCall(pool)
                found[member] = await self._access.ask(member, COMPARE, call, Compared, timeout_s=2.0, idempotent=True)

        async with anyio.create_task_group() as tasks:
            for member in members:
                tasks.start_soon(ask, member)
        return list(found.values())

    async def end_shadow(self, pool: PoolId, shadow: str) -> bool:
        """End a shadow before its time, by the id that `swap` gave. False: it had ended already.

        Raises `NotFoundError`, `UnavailableError`.
        """
        ended: bool = await self._access.perform(lambda _, answer: self._swaps.end_shadow(answer, pool, shadow))
        return ended

    async def _compare(self, call: CompareCall) -> Compared:
        return self._swaps.compare(call.pool)
