"""Preflight of a swap: checks that all members of a pool could run a strategy."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import msgspec

from mpreg_core import NS_PER_S, Endpoint, Family, NodeId
from mpreg_core.errors import in_words
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.swap.engine_swap import why_not
from mpreg_node.features.swap.messages import PreflightRequest, PreflightResponse
from mpreg_node.features.swap.outcomes import SILENT
from mpreg_node.features.swap.reconciler import Reconciler
from mpreg_node.features.swap.record import Pick
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.channels import SWAP_CHANNEL

ANSWER_NS = 3 * NS_PER_S


@dataclass(slots=True)
class PendingPreflight:
    """`open` are the members that did not answer yet. `lacks` says who cannot run the strategy, and why.

    `is_new`: at least one member runs another strategy now, or this one with other options.
    """

    part: StrategyBinding
    is_new: bool
    open: set[NodeId]
    lacks: dict[NodeId, str]
    due_ns: int
    then: PreflightCallback


PreflightCallback = Callable[[Mapping[NodeId, str], bool], object]
"""Called with the members that cannot run a strategy and why, and whether it is new for any member."""


class Preflight:
    """Sends and answers preflight requests. `open` has this node's pending ones, by token."""

    def __init__(self, context: FeatureContext, reconciler: Reconciler) -> None:
        self._state = context.state
        self._reconciler = reconciler
        self.open: dict[int, PendingPreflight] = {}

    def ask(self, stack: PoolStack, family: Family, pick: Pick, then: PreflightCallback) -> None:
        """Ask all present members. Raises what the strategy raises here."""
        part = self._reconciler.part(stack.tier, family, pick)
        others = [member for member in stack.table.present() if member.id != self._state.id]
        token = self._state.rng.getrandbits(63)
        silent, due_ns = {member.id for member in others}, self._state.now_ns + ANSWER_NS
        self.open[token] = PendingPreflight(part, not self._reconciler.does_run(stack, part), silent, {}, due_ns, then)
        request = PreflightRequest(token, stack.pool, family, pick.use, msgspec.json.encode(pick.options))
        self._state.send([member.address for member in others], SWAP_CHANNEL, "membership", request)
        self.look()

    def on_request(self, asker: Endpoint, request: PreflightRequest) -> None:
        """Answer on the connection that asked."""
        answer = PreflightResponse(request.token, f"is not in {request.pool}")
        stack = self._state.stacks.get(request.pool)
        if stack is not None:
            try:
                pick = Pick(request.use, msgspec.json.decode(request.options, type=dict))
                part = self._reconciler.part(stack.tier, request.family, pick)
                why = why_not(stack) if request.family == "consensus" else ""
                runs = self._reconciler.does_run(stack, part)
                answer = PreflightResponse(request.token, why, part.protocol, *part.wire, runs=runs)
            except Exception as error:  # of a plugin, too
                answer = PreflightResponse(request.token, in_words(error)[:500])
        self._state.send((asker,), SWAP_CHANNEL, "membership", answer)

    def on_response(self, source: NodeId, answer: PreflightResponse) -> None:
        preflight = self.open.get(answer.token)
        if preflight is None or source not in preflight.open:
            return
        preflight.open.remove(source)
        preflight.is_new |= not answer.runs
        part, theirs = preflight.part, f"{answer.protocol}/{answer.wire_min}-{answer.wire_max}"
        is_same = answer.protocol == part.protocol
        if answer.problem:
            preflight.lacks[source] = answer.problem
        elif not is_same or answer.wire_max < part.wire[0] or answer.wire_min > part.wire[1]:
            ours = f"{part.protocol}/{part.wire[0]}-{part.wire[1]}"
            preflight.lacks[source] = (
                f"would use wire version {theirs}, and this node {ours}: give both the same version"
            )
        self.look()

    def look(self) -> None:
        """Finish the preflights that are complete or have timed out."""
        for token, preflight in list(self.open.items()):
            if not preflight.open or preflight.due_ns <= self._state.now_ns:
                del self.open[token]
                preflight.then({**preflight.lacks, **dict.fromkeys(sorted(preflight.open), SILENT)}, preflight.is_new)
