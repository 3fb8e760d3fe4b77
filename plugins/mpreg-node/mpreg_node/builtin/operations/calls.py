"""Collects the counts of recent calls on demand, with one query to each node of the overview.

No hub adds up the responses of others, so one that does not respond hides only its own callers.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from math import inf
from statistics import fmean
from typing import Annotated

import anyio
from msgspec import Meta, Struct, field, json

from mpreg_client.wire.services import CALLS
from mpreg_core import MpregError, NodeId, PoolSeen
from mpreg_core.frames.numbers import Natural
from mpreg_core.limits import REQUEST_BYTES_MAX
from mpreg_core.names import Name
from mpreg_node import FeatureAccess, FeatureContext
from mpreg_node.builtin.operations.overview import Overview
from mpreg_node.builtin.operations.query_budget import QueryBudget
from mpreg_node.features.operations.services.service_loads import load_of
from mpreg_node.kernel.call_counts import STEP_S, STEPS, WITHOUT_SERVICE, CallKey, Load, Step, coarsened

QUERY_S, ALL_S = 1.5, 4.0
"""Time-outs for one node, and for all."""

ASKED_AT_ONCE, QUERIES_AT_ONCE, CACHED_QUERIES, CACHED_VIEWS = 64, 4, 16, 32

GATHERED_BYTES_MAX = 8 * 1024 * 1024
"""After so many bytes, a bounded query asks no further node."""

QUERY_BYTES = 500
"""About the size of a query, and of the frame around its response."""

LEVEL_BYTES = REQUEST_BYTES_MAX // 5
"""Room in a response for the groups of each level of `coarsened`. The history takes the fifth part."""


class CallsQuery(Struct, frozen=True):
    """The calls of the last `steps` before the step `end`: of one service with its history, or else of all."""

    service: Name
    steps: Annotated[int, Meta(ge=1, le=STEPS)]
    end: int


class CallGroup(Struct, frozen=True, array_like=True):
    """Calls of `caller` at the node `origin` that ended alike at `node`. `instance` is empty if none answered."""

    service: str
    origin: str
    caller: str
    node: str
    instance: str
    code: str
    latencies: list[tuple[Natural, Natural]]


class Point(Struct, frozen=True, array_like=True):
    """One step of a service at a node."""

    errors: Natural
    latencies: list[tuple[Natural, Natural]]
    load: Load


class NodeCalls(Struct, frozen=True):
    """A node's response. `history` has `STEPS` points, or none if the node has nothing to do with the service."""

    groups: list[CallGroup]
    history: list[Point]
    balancer: str = ""


class FederationCalls(Struct, eq=False, weakref=True):
    """The responses of all nodes, up to the wall-clock time `end`. `regions` has the region of each node.

    The calls of the `unreachable` nodes and the `unlisted` ones are missing.
    `size` is about the bytes that it took to gather them.
    """

    end: float
    regions: dict[NodeId, str] = {}
    nodes: list[NodeCalls] = []
    unreachable: list[NodeId] = []
    unlisted: int = 0
    size: int = 0


class _Shared(Struct):
    """The result of a query. The first reader that gets the `lock` gathers it."""

    lock: anyio.Lock = field(default_factory=anyio.Lock)
    calls: FederationCalls | None = None


def _live(pools: Iterable[PoolSeen]) -> set[NodeId]:
    return {it.id for pool in pools for it in pool.members if it.status in ("alive", "suspect")}


class CallCollector:
    """Client and server of the query. All readers within one step share its result."""

    def __init__(self, context: FeatureContext, access: FeatureAccess, overview: Overview) -> None:
        self._context, self._access, self._overview = context, access, overview
        self._results: dict[CallsQuery, _Shared] = {}
        self._turns = anyio.Semaphore(QUERIES_AT_ONCE)
        self.budget = QueryBudget()
        self._views: dict[tuple[str, int], _Shared] = {}

    async def collect(self, service: str, window_s: int) -> FederationCalls:
        """Return the calls of the last complete steps. Without a `service`, return those of all services."""
        query = CallsQuery(service, window_s // STEP_S, self._current_step())
        if query not in self._results:
            kept = [it for it in self._results.items() if it[0].end == query.end][-CACHED_QUERIES:]
            self._results = {**dict(kept), query: _Shared()}
        shared = self._results[query]
        async with shared.lock:
            if shared.calls is None:
                async with self._turns:
                    shared.calls = await self._gather(query)
            return shared.calls

    async def collect_within_budget(self, service: str, window_s: int) -> tuple[FederationCalls, bool]:
        """As `collect`, for a reader that polls. Also return whether the budget has delayed the result.

        It is then the last one of this view, or an empty one.
        """
        view = service, window_s
        shared = self._views[view] = self._views.pop(view, _Shared())
        if len(self._views) > CACHED_VIEWS:
            del self._views[next(iter(self._views))]
        async with shared.lock:
            query = CallsQuery(service, window_s // STEP_S, self._current_step())
            if shared.calls is None or shared.calls.end != query.end * STEP_S:
                async with self._turns:
                    if not self.budget.admits(view, time.monotonic()):
                        return shared.calls or FederationCalls(0), True
                    shared.calls = await self._gather(query, GATHERED_BYTES_MAX)
                    self.budget.spend(shared.calls.size, time.monotonic())
            return shared.calls, False

    def _current_step(self) -> int:
        state = self._context.state
        with self._access.step() as core:  # the recorder logs only the calls of `core`
            core.state.calls.advance(state.now_ns, state.wall_offset_ns)
        return state.calls.number

    async def _gather(self, query: CallsQuery, bytes_max: float = inf) -> FederationCalls:
        current, earlier = await self._overview.current_and_silent()
        pools, limiter = [*earlier, *current], anyio.CapacityLimiter(ASKED_AT_ONCE)
        members = [it for pool in pools for it in pool.members]
        found = FederationCalls(query.end * STEP_S, {it.id: it.region for it in members}, [await self.on_query(query)])
        silent = _live(pools) - {self._context.state.id}
        asked = silent & _live(current)

        async def ask(node: NodeId) -> None:
            with suppress(MpregError):  # it is listed as unreachable
                async with limiter:
                    if found.size >= bytes_max:
                        found.unlisted += 1
                        silent.remove(node)
                        return
                    found.size += QUERY_BYTES
                    calls = await self._access.ask(node, CALLS, query, NodeCalls, timeout_s=QUERY_S, idempotent=True)
                found.nodes.append(calls)
                found.size += len(json.encode(calls))
                silent.remove(node)

        with anyio.move_on_after(ALL_S):
            async with anyio.create_task_group() as tasks:
                for node in sorted(asked):
                    tasks.start_soon(ask, node)
        found.unreachable = sorted(silent)
        found.unlisted += sum(pool.unlisted for pool in pools)
        return found

    async def on_query(self, query: CallsQuery) -> NodeCalls:
        """Return this node's counts. If the clocks disagree, its own last steps stand for those that were asked for."""
        current, kept = self._current_step(), self._context.state.calls.steps
        end = query.end if query.end == current - 1 else current
        steps = [kept.get(number) or Step() for number in range(end - STEPS, end)]
        history = await self._history(query.service, steps) if query.service else []
        balancer = next(it.strategy for it in self._context.balancers.at_work() if it.service in (query.service, "*"))
        return NodeCalls(await self._groups(query.service, steps[-query.steps :]), history, balancer)

    async def _groups(self, wanted: str, steps: Sequence[Step]) -> list[CallGroup]:
        """For all services, the names of callers and instances are left out."""
        sums: dict[CallKey, Counter[int]] = defaultdict(Counter)
        for step in (it for it in steps if it.calls):
            for service in (wanted,) if wanted else step.calls:
                for (_, (origin, caller), node, instance, code), histogram in step.groups(service):
                    served_by = ((wanted and instance) or node or instance) if instance or not code else ""
                    sums[service, (origin, wanted and caller), node, served_by, code].update(histogram)
            await anyio.lowlevel.checkpoint()
        return self._fitting(sums)

    def _fitting(self, sums: dict[CallKey, Counter[int]]) -> list[CallGroup]:
        """Return groups that fit into a response and have all calls. Those with the fewest calls are merged."""
        groups, here = [], self._context.state.id
        for level in range(WITHOUT_SERVICE + 1):
            rest: dict[CallKey, Counter[int]] = defaultdict(Counter)
            size = 0
            for key, histogram in sorted(sums.items(), key=lambda it: -it[1].total()):
                if size < LEVEL_BYTES or level == WITHOUT_SERVICE:
                    service, (origin, caller), node, instance, code = key
                    groups.append(
                        CallGroup(service, origin or here, caller, node, instance, code, [*histogram.items()])
                    )
                    size += len(json.encode(groups[-1]))
                else:
                    rest[coarsened(key, level + 1)].update(histogram)
            sums = rest
        return groups

    async def _history(self, service: str, steps: Sequence[Step]) -> list[Point]:
        """An idle service has no samples, so its present limit stands for the one that it had."""
        points, idle = [], Load(limit=load_of(self._context, service).limit)
        for step in steps:
            errors, total = 0, Counter[int]()
            for (*_, code), histogram in step.groups(service):
                total.update(histogram)
                errors += sum(histogram.values()) if code else 0
            loads = [sample.get(service, idle) for sample in step.loads] or [idle]
            load = Load(fmean(it.running for it in loads), fmean(it.waiting for it in loads), loads[-1].limit)
            points.append(Point(errors, [*total.items()], load))
            if total:
                await anyio.lowlevel.checkpoint()
        return points if any(it.latencies or it.load != Load() for it in points) else []
