"""Overview of the federation: each pool as one of its members saw it, with the time.

A node queries its parent hub. A hub in the global pool queries the hubs below, and these query theirs. If a hub does
not respond, its last report is shown for a while.
"""

import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any

import anyio
from msgspec import Struct
from msgspec.structs import replace

from mpreg_core import Member, MpregError, NodeId, PoolId, PoolSeen
from mpreg_node.api.views import members_seen
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

OVERVIEW = "mpreg.operations.overview"
"""Internal service for overview queries."""

TIMEOUT_S = 3.0
TIMEOUT_S_MIN = 1.0
"""Least time-out. A response is shared by all callers, so a short time-out must not make it incomplete."""

LEFT_FOR_NEXT = 0.7
"""Fraction of its time-out that a node passes to the next one."""

FRESH_S = 1.0
"""Lifetime of a cached response."""

REMEMBERED_S = 600.0
"""Time that a pool stays listed after its members stop responding."""

REMEMBERED_MAX = 10_000
"""Pools and members that are remembered. If a hub makes up more, the oldest are forgotten."""

MEMBERS_MAX = 1_500
"""Members in an answer, which must fit into one reply. Of the others there is only the number."""


class OverviewCall(Struct, forbid_unknown_fields=True):
    """Query for all pools, or with `below` only for the pool that the receiver leads and those under it."""

    below: bool = False
    timeout: float = TIMEOUT_S


class Overview:
    """Gathers the overview. `_last_seen` has the last report of each pool.

    `_answers` caches the last responses with their times, because each costs work at all hubs below.
    """

    def __init__(
        self, state: NodeState, ask: Callable[..., Awaitable[Any]], strategies: Callable[[PoolId], dict[str, str]]
    ) -> None:
        self._strategies = strategies
        self._state = state
        self._ask_node = ask
        self._last_seen: dict[PoolId, PoolSeen] = {}
        self._asked_s = -FRESH_S
        self._answers: dict[bool, tuple[float, list[PoolSeen]]] = {}
        self._turns = {below: anyio.Lock() for below in (False, True)}

    async def pools(self) -> list[PoolSeen]:
        """All pools of the federation, by name. Some may be from earlier."""
        asked_s = time.time()
        if asked_s - self._asked_s >= FRESH_S:
            self._asked_s = asked_s
            self._remember(await self._gather(OverviewCall()))
        return sorted(self._last_seen.values(), key=lambda seen: seen.id)

    async def current_and_silent(self) -> tuple[list[PoolSeen], list[PoolSeen]]:
        """Return the pools that report now, whatever their clocks say, and the last reports of the others."""
        reported = await self.on_query(OverviewCall())
        self._remember(reported)
        current = {seen.id: seen for seen in reversed(reported)}  # this node's own reports come first, and win
        return [*current.values()], [seen for seen in self._last_seen.values() if seen.id not in current]

    def _remember(self, reported: Iterable[PoolSeen]) -> None:
        """This node's view of its own pools wins."""
        here = {seen.id: seen for seen in bounded(map(self._seen, self._state.lowest_first()))}
        self._last_seen = newest(self._last_seen.values(), reported, time.time()) | here

    async def on_query(self, call: OverviewCall) -> list[PoolSeen]:
        """Answer another node's query."""
        async with self._turns[call.below]:
            at_s, answer = self._answers.get(call.below, (-FRESH_S, []))
            if time.monotonic() - at_s >= FRESH_S:
                answer = await self._gather(replace(call, timeout=max(call.timeout, TIMEOUT_S_MIN)))
                self._answers[call.below] = time.monotonic(), answer
            return answer

    async def _gather(self, call: OverviewCall) -> list[PoolSeen]:
        state = self._state
        stacks = [stack for stack in state.lowest_first() if not call.below or stack.tier == state.lower]
        is_below_others = not call.below and state.stack_of("global") is None
        if is_below_others:
            hubs = {state.parent} if state.parent is not None else set()
        else:
            hubs = {member.id for stack in stacks for member in stack.table.present() if _leads_below(member, stack)}
        timeout_s = min(call.timeout, TIMEOUT_S) * LEFT_FOR_NEXT
        answers: list[list[PoolSeen]] = []
        async with anyio.create_task_group() as tasks:
            for hub in sorted(hubs - {state.id}):
                tasks.start_soon(self._ask, hub, OverviewCall(not is_below_others, timeout_s), answers)
        return bounded([*map(self._seen, stacks), *(seen for answer in answers for seen in answer)])

    async def _ask(self, hub: NodeId, call: OverviewCall, answers: list[list[PoolSeen]]) -> None:
        with suppress(MpregError):  # its last report is used
            found = await self._ask_node(hub, OVERVIEW, call, list[PoolSeen], timeout_s=call.timeout, idempotent=True)
            answers.append(found)

    def _seen(self, stack: PoolStack) -> PoolSeen:
        state, strategies = self._state, self._strategies(stack.pool)
        return PoolSeen(
            stack.pool, stack.tier, state.id, time.time(), members_seen(state, stack), strategies=strategies
        )


def _leads_below(member: Member, stack: PoolStack) -> bool:
    """True if a member of a pool is a hub that leads another one below it."""
    return member.tier not in (stack.tier, "cluster") and member.stands_by_for is None


def newest(held: Iterable[PoolSeen], reported: Iterable[PoolSeen], now_s: float) -> dict[PoolId, PoolSeen]:
    """Keep the newest report of each pool. A future date is clamped to now, or the report would never be replaced."""
    found: dict[PoolId, PoolSeen] = {}
    for seen in (*held, *(replace(seen, at=min(seen.at, now_s)) for seen in reported)):
        if seen.id not in found or found[seen.id].at <= seen.at:
            found[seen.id] = seen
    kept, size = {}, 0
    for seen in sorted(found.values(), key=lambda seen: -seen.at):
        size += 1 + len(seen.members)
        if size <= REMEMBERED_MAX and now_s - seen.at < REMEMBERED_S:
            kept[seen.id] = seen
    return kept


def bounded(found: Iterable[PoolSeen]) -> list[PoolSeen]:
    """Truncate the member lists to fit into one response."""
    left, kept = MEMBERS_MAX, []
    for seen in found:
        members = seen.members[:left]
        left -= len(members)
        kept.append(replace(seen, members=members, unlisted=seen.unlisted + len(seen.members) - len(members)))
    return kept
