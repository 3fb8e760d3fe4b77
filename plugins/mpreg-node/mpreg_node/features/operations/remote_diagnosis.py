"""Fetches findings from a higher hub while this node has no hub.

Findings travel from pool to pool. If all regional hubs are dead, a region gets none from outside, and would report only
its own hub. But the global hub may be running, and a node knows its address.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import NS_PER_S, Endpoint, NodeId
from mpreg_core.frames.numbers import Natural
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.findings import FINDINGS_PER_NOTICE_MAX, LOST, Findings
from mpreg_node.features.operations.kinds import kind_of
from mpreg_node.features.shared.notices import is_present
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.channels import CHECKUP_CHANNEL

ROUND_NS = 2 * NS_PER_S
"""Interval between the queries of a node without a hub."""

VALID_NS = 3 * ROUND_NS
"""Lifetime of a response."""

FRESH_NS = NS_PER_S
"""A hub gives all who ask within this time the same answer."""

FURTHER_UP = {"cluster": ("regional", "global"), "local": ("global",)}
"""Tier of a node -> tiers of the hubs that it polls. A regional hub is in the global pool even without a hub."""


class FindingsRequest(Struct, frozen=True, array_like=True, tag=3):
    """Request for a hub's findings. The response repeats `token`."""

    token: Natural


class FindingsResponse(Struct, frozen=True, array_like=True, tag=4):
    """A hub's findings, the worst first."""

    token: Natural
    findings: Annotated[tuple[Finding, ...], Meta(max_length=FINDINGS_PER_NOTICE_MAX)]


class RemoteDiagnosis:
    """Keeps `Findings.remote` up to date. `takes` has its message handlers, on the checkup channel."""

    def __init__(self, state: NodeState, findings: Findings) -> None:
        self._state = state
        self._findings = findings
        self._rng = state.stream("afar")
        self._asked: tuple[NodeId, int] | None = None  # the question without an answer: whom, and its token
        self._turn = self._rng.getrandbits(16)  # a random start spreads the nodes over the hubs
        self._received_ns = self._fresh_until_ns = 0
        self._answer: Sequence[Finding] = ()
        self.round = Round(state, lambda: ROUND_NS, self._poll)
        self.takes: dict[type[Struct], Callable[..., None]] = {
            FindingsRequest: self._on_request,
            FindingsResponse: self._on_response,
        }

    def _poll(self) -> None:
        """Ask the same hub as long as it answers, else the next one."""
        state, above = self._state, self._state.upper_stack()
        if state.now_ns >= self._fresh_until_ns:
            self._answer = ()
        if above is not None and state.parent is not None and is_present(above, state.parent):
            self._findings.remote, self._asked = (), None
            return
        if state.now_ns - self._received_ns > VALID_NS:
            self._findings.remote = ()
        tiers = FURTHER_UP.get(state.settings.tier, ())
        hubs = [hub for _, hub in sorted(state.summaries().items()) if hub.tier in tiers and hub.status != "left"]
        if hubs and state.phase != "stopped":
            self._turn += self._asked is not None
            hub, token = hubs[self._turn % len(hubs)], self._rng.getrandbits(63)
            self._asked = hub.hub, token
            state.send((hub.address,), CHECKUP_CHANNEL, "membership", FindingsRequest(token))

    def _on_request(self, _: NodeId, asker: Endpoint, request: FindingsRequest) -> None:
        state = self._state
        if state.now_ns >= self._fresh_until_ns:
            self._fresh_until_ns, self._answer = (
                state.now_ns + FRESH_NS,
                self._findings.known()[:FINDINGS_PER_NOTICE_MAX],
            )
        state.send((asker,), CHECKUP_CHANNEL, "membership", FindingsResponse(request.token, tuple(self._answer)))

    def _on_response(self, source: NodeId, _: Endpoint, answer: FindingsResponse) -> None:
        """Of its own pools, their members and its regional hub, a node knows more than a hub that is cut off."""
        state = self._state
        if self._asked == (source, answer.token):
            self._asked, self._received_ns = None, state.now_ns
            region = state.settings.region
            above = {hub.hub for hub in state.summaries().values() if (hub.tier, hub.region) == ("regional", region)}
            self._findings.remote = tuple(
                each
                for each in answer.findings
                if not (kind_of(each).about == "pool" and each.where in state.stacks)
                and not (kind_of(each).about == "node" and state.member(each.where) is not None)
                and not (each.kind in LOST and each.where in above)
            )
