"""Asks the members of a pool whether they could run a strategy, and answers that."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import msgspec

from mpreg_core import NS_PER_S, Endpoint, Family, NodeId
from mpreg_core.errors import in_words
from mpreg_node import FeatureContext
from mpreg_node.features.swap.engine_swap import why_not
from mpreg_node.features.swap.messages import CanYou, ICan
from mpreg_node.features.swap.outcomes import SILENT
from mpreg_node.features.swap.reconciler import Following
from mpreg_node.features.swap.record import Pick
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.channels import SWAP_CHANNEL

ANSWER_NS = 3 * NS_PER_S


@dataclass(slots=True)
class Question:
    """`open` are the members that did not answer yet. `lacks` says who cannot run the strategy, and why.

    `is_new`: at least one member runs another strategy now, or this one with other options.
    """

    part: StrategyBinding
    is_new: bool
    open: set[NodeId]
    lacks: dict[NodeId, str]
    due_ns: int
    then: "Then"


Then = Callable[[Mapping[NodeId, str], bool], object]
"""Gets who cannot run a strategy, and why, and whether it is new for a member."""


class Asking:
    """The questions of this node that are open, by token."""

    def __init__(self, context: FeatureContext, following: Following) -> None:
        self._state = context.state
        self._following = following
        self.open: dict[int, Question] = {}

    def ask(self, stack: PoolStack, family: Family, pick: Pick, then: Then) -> None:
        """Ask all present members. Raises what the strategy raises here."""
        part = self._following.part(stack.tier, family, pick)
        others = [member for member in stack.table.present() if member.id != self._state.id]
        token = self._state.rng.getrandbits(63)
        silent, due_ns = {member.id for member in others}, self._state.now_ns + ANSWER_NS
        self.open[token] = Question(part, not self._following.does_run(stack, part), silent, {}, due_ns, then)
        question = CanYou(token, stack.pool, family, pick.use, msgspec.json.encode(pick.options))
        self._state.send([member.address for member in others], SWAP_CHANNEL, "membership", question)
        self.look()

    def on_question(self, asker: Endpoint, question: CanYou) -> None:
        """Answer on the connection that asked."""
        answer = ICan(question.token, f"is not in {question.pool}")
        stack = self._state.stacks.get(question.pool)
        if stack is not None:
            try:
                pick = Pick(question.use, msgspec.json.decode(question.options, type=dict))
                part = self._following.part(stack.tier, question.family, pick)
                why = why_not(stack) if question.family == "consensus" else ""
                runs = self._following.does_run(stack, part)
                answer = ICan(question.token, why, part.protocol, *part.wire, runs=runs)
            except Exception as error:  # of a plugin, too
                answer = ICan(question.token, in_words(error)[:500])
        self._state.send((asker,), SWAP_CHANNEL, "membership", answer)

    def on_answer(self, source: NodeId, answer: ICan) -> None:
        question = self.open.get(answer.token)
        if question is None or source not in question.open:
            return
        question.open.remove(source)
        question.is_new |= not answer.runs
        part, theirs = question.part, f"{answer.protocol}/{answer.wire_min}-{answer.wire_max}"
        is_same = answer.protocol == part.protocol
        if answer.problem:
            question.lacks[source] = answer.problem
        elif not is_same or answer.wire_max < part.wire[0] or answer.wire_min > part.wire[1]:
            ours = f"{part.protocol}/{part.wire[0]}-{part.wire[1]}"
            question.lacks[source] = f"would speak {theirs}, and this node {ours}: give both the same version"
        self.look()

    def look(self) -> None:
        """End the questions that all have answered, or that have waited long enough."""
        for token, question in list(self.open.items()):
            if not question.open or question.due_ns <= self._state.now_ns:
                del self.open[token]
                question.then({**question.lacks, **dict.fromkeys(sorted(question.open), SILENT)}, question.is_new)
