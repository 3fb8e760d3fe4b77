"""Async API of the feature `operations`, for programs, the HTTP API and other nodes."""

import time
from collections.abc import Sequence
from typing import Any

import anyio

from mpreg_client.runtime.traces import new_trace
from mpreg_client.wire.services import CALLS, DROPPED, LAYOUT, DroppedCall
from mpreg_core import (
    Body,
    FindingView,
    MpregError,
    PoolId,
    PoolSeen,
    Request,
    Setting,
    SpreadMeasured,
    ToleranceView,
    TraceView,
)
from mpreg_core.api.node import OperationsApi
from mpreg_node import FeatureAccess
from mpreg_node.api.rpc import answering, decode_call
from mpreg_node.builtin.operations.calls import CallCollector, CallsQuery
from mpreg_node.builtin.operations.overview import OVERVIEW, Overview, OverviewCall
from mpreg_node.builtin.operations.registrations import REGISTRATION, RegistrationCall, Registrations
from mpreg_node.builtin.operations.sources import settings
from mpreg_node.builtin.operations.survey import LayoutCall, Survey
from mpreg_node.builtin.operations.tracing import ENDED, ResultQuery, TraceCollector, trace_of
from mpreg_node.config.model import SECTION_OF
from mpreg_node.features.operations.feature import Operations
from mpreg_node.features.requests.lifecycle.request_log import LoggedRequest
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.kernel.events import Examined

REMOVAL_S = 5.0
LOOK_S = 0.05


class Api(OperationsApi):
    """The object behind `node.feature("operations")`."""

    def __init__(self, operations: Operations, access: FeatureAccess) -> None:
        self._operations = operations
        self._access = access
        self._overview = Overview(operations.state, access.ask, self._strategies)
        self.calls = CallCollector(operations.context, access, self._overview)
        self._survey = Survey(operations.context, access.ask)
        self._traces = TraceCollector(operations.state, operations.requests, access.ask)
        self.registrations = Registrations(access)
        access.serve(REGISTRATION, answering(RegistrationCall, self.registrations.on_query))
        access.serve(OVERVIEW, answering(OverviewCall, self._overview.on_query))
        access.serve(LAYOUT, answering(LayoutCall, self._survey.on_query))
        access.serve(CALLS, answering(CallsQuery, self.calls.on_query))
        access.serve(ENDED, answering(ResultQuery, self._traces.on_query))
        access.serve(DROPPED, self._on_dropped)

    def _strategies(self, pool: PoolId) -> dict[str, str]:
        for it in self._access.node.status().pools:
            if it.id == pool:
                balancer = self._operations.context.balancers.of_pool(it.tier).strategy
                return dict([*it.strategies.items(), ("balancer", balancer)])
        return {}

    async def _on_dropped(self, request: Request) -> None:
        count = decode_call(request, DroppedCall).count
        with self._access.step():
            self._operations.overflows.on_client_drops(request.client, count)

    def findings(self) -> Sequence[FindingView]:
        """See `NodeApi`. The node checks its own health first."""
        report = self._access.node.health()
        with self._access.step():
            self._operations.on_examined(Examined(report))
        return self._operations.views()

    async def federation(self) -> Sequence[PoolSeen]:
        """See `NodeApi`."""
        return await self._overview.pools()

    async def tolerance(self, without: str = "") -> ToleranceView:
        """Return the cost of each single loss, or of the named node, zone or region. Raises `NotFoundError`."""
        return await self._survey.tolerance(without)

    async def force_leave(self, node: str) -> dict[str, list[str]]:
        """Remove a dead node, and return the voters of each pool that had it. Raises as `force_leave` does.

        The node is still among the voters if a pool could not decide within `REMOVAL_S`.
        """
        with self._access.step():
            stacks = self._operations.force_leave(node)
        with anyio.move_on_after(REMOVAL_S):
            while any(node in stack.counted() for stack in stacks):
                await anyio.sleep(LOOK_S)
        return {stack.pool: list(stack.counted()) for stack in stacks}

    async def trace(self, service: str, payload: Body, **how: Any) -> TraceView:
        """See `NodeApi`."""
        outcomes: list[Outcome] = []
        at_ms, trace = time.time_ns() // 1_000_000, new_trace()
        try:
            await self._access.request(service, payload, trace=trace, heard=outcomes.append, **how)
        except MpregError:
            if not outcomes:
                raise
        reply = await self._traces.follow(outcomes[0].reply)
        return trace_of(LoggedRequest(service, at_ms, outcomes[0].duration_ns, reply, trace=trace))

    async def gossip_test(self, *, timeout: float = 5.0) -> dict[str, Any]:
        """See `NodeApi`."""
        reached, seconds = 0, 0.0
        async with self._access.node.events() as feed:
            with self._access.step():
                probe, of = self._operations.spread.measure()
            with anyio.move_on_after(timeout):
                while reached < of:
                    event = (await anext(feed)).event
                    if isinstance(event, SpreadMeasured) and event.id == probe:
                        reached, seconds = event.reached, event.duration_ns / 1e9
        return {"id": probe, "reached": reached, "of": of, "seconds": round(seconds, 6)}

    def settings(self) -> Sequence[Setting]:
        """See `NodeApi`."""
        state = self._operations.state
        swapped = [
            Setting(f"tiers.{tier}.{SECTION_OF[family]}.strategy", parts[0].strategy, "the pool has decided it")
            for (tier, family), parts in sorted(state.swapped.items())
            if state.stack_of(tier) is not None and parts[0] not in state.parts_of(tier)
        ]
        return [*settings(*self._access.in_force()), *swapped]

    def traces(self) -> Sequence[TraceView]:
        """See `NodeApi`."""
        return [trace_of(past) for past in reversed(self._operations.requests.log.past)]
