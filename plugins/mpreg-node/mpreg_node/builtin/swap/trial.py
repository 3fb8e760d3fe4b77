"""Trial run of a strategy: loads it, and tests that an engine reaches its external service, such as a database.

Loading now keeps the imports from delaying requests during the swap. A pool cannot return to an engine that it has
closed, so each member first runs the new one briefly. That instance gets no proposals, so it only reads.
"""

import time
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from math import inf
from typing import Any

import anyio
from anyio.streams.memory import MemoryObjectReceiveStream
from msgspec import Struct

from mpreg_core import (
    Ask,
    BalancerContext,
    CompanionContext,
    Effect,
    Family,
    PoolId,
    StrategyContext,
    seconds,
)
from mpreg_core.errors import in_words
from mpreg_node.builtin.swap.preload import pause, run_throttled
from mpreg_node.kernel.bindings import StrategyBinding

PATIENCE_S = 3.0

SendMessage = Callable[[Struct], None]


class TryCall(Struct, frozen=True):
    """Request to load a strategy with its `options`, and to test its external service."""

    pool: PoolId
    use: str
    options: dict[str, Any]
    ticket: str = ""
    family: Family = "consensus"


class Tried(Struct, frozen=True):
    """`problem` is empty if the trial passed. `may_pass` marks a transient problem, such as a server that is down."""

    problem: str = ""
    may_pass: bool = False


class Trial:
    """One strategy. It `counts` for a balancer, and for an engine with a companion, which runs up to `PATIENCE_S`."""

    def __init__(self, part: StrategyBinding, context: StrategyContext | BalancerContext) -> None:
        self._part = part
        self._context = context
        self._machine: Any = None
        self.counts = part.companion is not None or part.family == "balancer"
        self._failure = ""

    async def run(self) -> Tried:
        """Load the strategy. If it is an engine with a companion, say whether it can decide."""
        await pause()
        try:
            await anyio.to_thread.run_sync(run_throttled, partial(self._part.create, self._context))
        except Exception as error:
            if self._part.family == "balancer":  # for the other families, the swap itself reports it
                return Tried(str(error))
        if self._part.companion is None:
            return Tried()
        self._machine = self._part.create(self._context)
        asking, questions = anyio.create_memory_object_stream[Struct](inf)
        answering, answers = anyio.create_memory_object_stream[Struct](inf)
        with asking, questions, answering, answers, anyio.move_on_after(PATIENCE_S) as waiting:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._run_companion, questions, answering.send_nowait)
                await self._run_machine(asking.send_nowait, answers)
                tasks.cancel_scope.cancel()
        if not waiting.cancelled_caught:
            return Tried()
        if self._failure:
            return Tried(self._failure)
        return Tried(self._machine.health() or "no response", may_pass=True)

    async def _run_companion(self, questions: AsyncIterator[Struct], answer: SendMessage) -> None:
        context = self._context
        assert isinstance(context, StrategyContext)
        place = context.me.id, context.federation, context.pool
        assert self._part.companion is not None
        try:
            await self._part.companion(CompanionContext(*place, questions, answer))
        except Exception as error:
            self._failure = in_words(error)

    async def _run_machine(self, ask: SendMessage, answers: MemoryObjectReceiveStream[Struct]) -> None:
        """Hand questions and answers on, until an answer leaves the engine without trouble."""
        machine = self._machine
        while True:
            now_ns, due_ns = time.monotonic_ns(), machine.next_deadline()
            if due_ns is not None and due_ns <= now_ns:
                _carry_out(machine.on_deadline(now_ns), ask)
                continue
            with anyio.move_on_after(PATIENCE_S if due_ns is None else seconds(due_ns - now_ns)):
                answer = await answers.receive()
                _carry_out(machine.on_answer(time.monotonic_ns(), answer), ask)
                if not machine.health():
                    return


def _carry_out(effects: Sequence[Effect], ask: SendMessage) -> None:
    for effect in effects:
        if isinstance(effect, Ask):
            ask(effect.question)
