"""Companion tasks of consensus engines. Each runs from its engine's first request until the engine ends."""

from collections.abc import Callable

import anyio
from anyio.abc import TaskGroup
from anyio.streams.memory import MemoryObjectSendStream
from msgspec import Struct

from mpreg_core.contracts.outside import CompanionContext
from mpreg_core.ids import PoolId
from mpreg_core.limits import QUESTIONS_MAX
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.actions import AskOutside
from mpreg_node.runtime.supervisor import supervise


class Companions:
    """The companion of each pool, with a bounded queue of requests. Requests over the bound are dropped and counted."""

    def __init__(self, tasks: TaskGroup, answered: Callable[[PoolId, Struct], None]) -> None:
        self._tasks = tasks
        self._answered = answered
        self._running: dict[PoolId, tuple[MemoryObjectSendStream[Struct], anyio.CancelScope]] = {}

    def ask(self, core: NodeCore, action: AskOutside) -> None:
        """Queue a request for a companion, or stop the companion."""
        pool, question = action.pool, action.question
        if question is None:
            if pool in self._running:
                self._running.pop(pool)[1].cancel()
            return
        if pool not in self._running:
            if pool not in core.state.stacks:  # the node left it in the same step
                return
            self._start(core, pool)
        try:
            self._running[pool][0].send_nowait(question)
        except anyio.WouldBlock:
            core.state.count("mpreg_questions_dropped_total", pool=pool)

    def _start(self, core: NodeCore, pool: PoolId) -> None:
        engine, scope = core.state.stacks[pool].consensus, anyio.CancelScope()
        part, number = engine.part, engine.follows.number if engine.follows is not None else 0
        sender, questions = anyio.create_memory_object_stream[Struct](QUESTIONS_MAX)
        self._running[pool] = sender, scope

        def answer(told: Struct) -> None:
            if not scope.cancel_called:  # a later engine of this pool did not ask
                self._answered(pool, told)

        context = CompanionContext(core.state.id, core.state.settings.federation, pool, questions, answer, number)

        async def run() -> None:
            with scope, sender, questions:
                await supervise(
                    f"{part.strategy} of pool {pool}",
                    lambda started: part.companion(context),  # type: ignore[misc]
                    must_start=False,
                    task_status=anyio.TASK_STATUS_IGNORED,
                )

        self._tasks.start_soon(run)
