"""A node without a hub asks a hub further up what is wrong.

Findings go from pool to pool. If all regional hubs are dead, a region hears of nothing outside any more, and would name
only its own hub. But the global hub may run, and a node knows where it listens.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import NS_PER_S, Endpoint, NodeId
from mpreg_core.frames.numbers import Natural
from mpreg_node.features.notices import is_present
from mpreg_node.features.operations.findings import LOST, TOLD_MAX, Finding, Findings
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import CHECKUP_CHANNEL

ROUND_NS = 2 * NS_PER_S
"""How often a node without a hub asks."""

TRUE_NS = 3 * ROUND_NS
"""How long an answer counts."""

FRESH_NS = NS_PER_S
"""A hub gives all who ask within this time the same answer."""

FURTHER_UP = {"cluster": ("regional", "global"), "local": ("global",)}
"""Whom a node of a tier asks. A regional hub needs no hub to be in the global pool."""


class WhatIsWrong(Struct, frozen=True, array_like=True, tag=3):
    """The question. The answer repeats `token`."""

    token: Natural


class Wrong(Struct, frozen=True, array_like=True, tag=4):
    """The answer, the worst first."""

    token: Natural
    findings: Annotated[tuple[Finding, ...], Meta(max_length=TOLD_MAX)]


class Afar:
    """Keeps `Findings.afar` up to date. `takes` has its messages, which use the channel of the checkups."""

    def __init__(self, state: NodeState, findings: Findings) -> None:
        self._state = state
        self._findings = findings
        self._rng = state.stream("afar")
        self._asked: tuple[NodeId, int] | None = None  # the question without an answer: whom, and its token
        self._turn = self._rng.getrandbits(16)  # so many nodes ask many hubs
        self._heard_ns = self._fresh_until_ns = 0
        self._answer: Sequence[Finding] = ()
        self.round = Round(state, lambda: ROUND_NS, self._ask)
        self.takes: dict[type[Struct], Callable[..., None]] = {WhatIsWrong: self._on_question, Wrong: self._on_answer}

    def _ask(self) -> None:
        """Ask the same hub as long as it answers, else the next one."""
        state, above = self._state, self._state.upper_stack()
        if above is not None and state.parent is not None and is_present(above, state.parent):  # its hub tells it all
            self._findings.afar, self._asked = (), None
            return
        if state.now_ns - self._heard_ns > TRUE_NS:
            self._findings.afar = ()
        tiers = FURTHER_UP.get(state.settings.tier, ())
        hubs = [hub for _, hub in sorted(state.summaries().items()) if hub.tier in tiers and hub.status != "left"]
        if hubs and state.phase != "stopped":
            self._turn += self._asked is not None
            hub, token = hubs[self._turn % len(hubs)], self._rng.getrandbits(63)
            self._asked = hub.hub, token
            state.send((hub.address,), CHECKUP_CHANNEL, "membership", WhatIsWrong(token))

    def _on_question(self, _: NodeId, asker: Endpoint, question: WhatIsWrong) -> None:
        state = self._state
        if state.now_ns >= self._fresh_until_ns:
            self._fresh_until_ns, self._answer = state.now_ns + FRESH_NS, self._findings.known()[:TOLD_MAX]
        state.send((asker,), CHECKUP_CHANNEL, "membership", Wrong(question.token, tuple(self._answer)))

    def _on_answer(self, source: NodeId, _: Endpoint, answer: Wrong) -> None:
        """Of its own pools, their members and its regional hub, a node knows more than a hub that is cut off."""
        state = self._state
        if self._asked == (source, answer.token):
            self._asked, self._heard_ns = None, state.now_ns
            region = state.settings.region
            above = {hub.hub for hub in state.summaries().values() if (hub.tier, hub.region) == ("regional", region)}
            self._findings.afar = tuple(
                each
                for each in answer.findings
                if each.where not in state.stacks
                and state.member(each.where) is None
                and not (each.kind in LOST and each.where in above)
            )
