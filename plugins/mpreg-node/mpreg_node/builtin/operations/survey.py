"""Collects the layout of the federation on demand, with one query to each hub. Leaves are not asked.

The node asks the hubs that it knows, and then those that the answers name. So a hub that does not respond hides only
its own part.
"""

import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Any

import anyio
from msgspec import Struct, ValidationError

from mpreg_client.wire.services import LAYOUT
from mpreg_core import MpregError, NodeId, ToleranceView
from mpreg_node.builtin.operations.overview import FRESH_S
from mpreg_node.features.operations.layout import Layout, layout_of, pool_layout
from mpreg_node.features.operations.tolerance import assess
from mpreg_node.features.spec import FeatureContext

QUERY_S, SURVEY_S = 2.0, 6.0
"""Timeouts of one query, and of all."""

QUERIES_MAX = 32
"""Queries in flight."""


class LayoutCall(Struct):
    """Query for the receiver's layout."""


class Survey:
    """`_layouts` has the last answer of each hub, or None. Callers share it for `FRESH_S`."""

    def __init__(self, context: FeatureContext, ask: Callable[..., Awaitable[Any]]) -> None:
        self._context = context
        self._ask_node = ask
        self._turn = anyio.Lock()
        self._layouts: dict[NodeId, Layout | None] = {}
        self._surveyed_s = -inf

    async def on_query(self, _: LayoutCall) -> Layout:
        """Answer another node's query."""
        return layout_of(self._context)

    async def tolerance(self, without: str) -> ToleranceView:
        """Assess the current layout. Raises as `assess` does."""
        async with self._turn:
            if time.monotonic() - self._surveyed_s >= FRESH_S:
                self._layouts = await self._gather()
                self._surveyed_s = time.monotonic()
        unchecked = [hub for hub, layout in self._layouts.items() if layout is None]
        return assess(filter(None, self._layouts.values()), unchecked, without)

    async def _gather(self) -> dict[NodeId, Layout | None]:
        state, slots = self._context.state, anyio.Semaphore(QUERIES_MAX)
        own = Layout([pool_layout(stack) for stack in state.lowest_first()], layout_of(self._context).services)
        found: dict[NodeId, Layout | None] = {state.id: own}

        def ask_new(hubs: Iterable[NodeId]) -> None:
            for hub in hubs:
                if hub not in found:
                    found[hub] = None
                    tasks.start_soon(ask, hub)

        async def ask(hub: NodeId) -> None:
            async with slots:
                with suppress(MpregError, ValidationError):  # it is listed as unchecked
                    layout = await self._ask_node(hub, LAYOUT, LayoutCall(), Layout, timeout_s=QUERY_S, idempotent=True)
                    found[hub] = layout
                    ask_new(_hubs(layout))

        with anyio.move_on_after(SURVEY_S):
            async with anyio.create_task_group() as tasks:
                ask_new([*_hubs(own), *(name for name, hub in state.summaries().items() if hub.is_present)])
        return found


def _hubs(layout: Layout) -> list[NodeId]:
    return [node.id for pool in layout.pools for node in pool.members if node.tier != "cluster"]
