"""Standby hub: a member of the primary hub's pool that becomes its leader when the primary is gone.

The pool's consensus engine elects the successor by a compare-and-swap on `LEAD_KEY`. So at most one of several
standbys, or of two sides of a partition, is promoted. When the primary returns, the standby steps down. A pool without
a quorum elects none, and its members look for other hubs.

Two regional hubs may each have stored a pool of one region. The one that started later then becomes the other's
standby. So it joins that hub's pool, and their engines merge (`state/rival_pools.py`).
"""

from dataclasses import replace

from msgspec import Struct

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.contracts.events import MemberChanged, RegionContested, SuccessionChanged
from mpreg_core.errors import MpregError
from mpreg_core.ids import LOWER_POOL, PoolTier
from mpreg_core.limits import WIRE_VERSION
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.state.decisions import DecisionMade, Decisions
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.frames import Hello
from mpreg_node.kernel.hierarchy.admission import are_rivals
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.hierarchy.uplink import MOVED_NS, serves
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round

LEAD_KEY = "mpreg.lead"
"""The replicated key, of the pool's region or the federation, that says who took over last."""

CHECK_NS = 250 * NS_PER_MS
FAILOVER_DELAY_NS = 500 * NS_PER_MS
"""Time without a live hub before the first standby campaigns. The others wait multiples of it, in order of id."""

DECIDE_NS = 5 * NS_PER_S
FORMING_NS = 10 * NS_PER_S
"""If the primary was never seen, a standby waits this long after joining the pool before it campaigns."""

RETURNED_NS = 3 * NS_PER_S
"""Time that the primary must be back before the standby steps down, so that its members return first."""

PROBE_NS = 5 * NS_PER_S

SCOPES: dict[PoolTier, Scope] = {"regional": "region", "global": "federation"}


class Succession(Feature):
    """Promotes and demotes this hub. It is inactive unless the node is a standby, or has a rival."""

    def __init__(self, state: NodeState, joining: Joiner, pools: Pools, decisions: Decisions) -> None:
        self._state = state
        self._tier: PoolTier = LOWER_POOL[state.settings.tier] or "global"
        self._joining = joining
        self._pools = pools
        self._decisions = decisions
        self._since_ns: int | None = None  # when the pool lost its hub, or the primary returned
        self._probe_ns = 0
        self._is_campaigning = False
        if state.settings.stands_by_for or state.settings.tier == "regional":
            self._round = Round(state, lambda: CHECK_NS if state.settings.stands_by_for else NEVER_NS, self._check)
            self.timed = (self._round,)
            self.events = {MemberChanged: self._on_member}

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        """Check at once if the primary has changed. If it is back in the pool above, probe it when it has settled."""
        if event.member.id == self._state.settings.stands_by_for:
            self._round.hurry()
            if event.change in ("joined", "recovered"):
                self._probe_ns = self._state.now_ns + MOVED_NS
        elif stack.tier == "global" and event.member.region == self._state.settings.region:
            self._round.hurry()

    def _check(self) -> None:
        """Check whether the pool has its primary."""
        state = self._state
        stack = state.stack_of(self._tier)
        if stack is None or state.phase == "stopped":
            return
        self._yield_to_rival()
        if not state.settings.stands_by_for:
            return
        if leaving := next((other for other in state.lowest_first() if other.is_leaving), None):
            self._leave_when_idle(leaving, stack)
        elif state.stands_by:
            self._check_as_standby(stack)
        else:
            self._check_as_active(stack)

    def _yield_to_rival(self) -> None:
        state, upper = self._state, self._state.stack_of("global")
        if upper is None or state.settings.tier != "regional" or state.founding:
            return
        me = state.own_record("global")
        rivals = (it for it in upper.table.present() if are_rivals(it, me) and not it.founding)
        if (first := min((me, *rivals), key=lambda it: (it.started_ms, it.id))) is not me:
            state.settings = replace(state.settings, stands_by_for=first.id, primary_address=first.address)
            state.emit(upper, RegionContested(first.id, first.region))
            state.announce()
            self._round.hurry()

    def _check_as_standby(self, stack: PoolStack) -> None:
        state, present = self._state, stack.table.present()
        hubs = [member.status for member in present if serves(member, stack.tier)]
        is_alone = 2 * len(present) <= len(stack.voters.ids)
        if "alive" in hubs or is_alone or self._is_campaigning or state.draining or self._may_still_come(stack):
            self._since_ns = None
            return
        if hubs:  # suspicion counts for up to one delay, so the standbys keep their order
            since_ns = state.now_ns if self._since_ns is None else self._since_ns
            self._since_ns = max(since_ns, state.now_ns - FAILOVER_DELAY_NS)
            return
        waiting = sorted(member.id for member in present if member.stands_by_for is not None)
        if self._has_lasted(FAILOVER_DELAY_NS * (1 + waiting.index(state.id))):
            self._campaign()

    def _may_still_come(self, stack: PoolStack) -> bool:
        """Return True while the primary was never seen and this node has just joined the pool."""
        is_known = stack.table.member(self._state.settings.stands_by_for or "") is not None
        return not is_known and self._state.now_ns - stack.entered_ns < FORMING_NS

    def _check_as_active(self, stack: PoolStack) -> None:
        """Step down if the primary is back, else probe it periodically."""
        state, primary_id = self._state, self._state.settings.stands_by_for
        primary = stack.table.member(primary_id) if primary_id is not None else None
        if primary is not None and primary.status == "alive" and serves(primary, stack.tier):
            if self._has_lasted(RETURNED_NS):
                self._step_down(stack)
            return
        self._since_ns = None
        if self._probe_ns <= state.now_ns:
            self._probe_ns = state.now_ns + PROBE_NS
            me = state.own_record(stack.tier)
            hello = Hello(state.settings.federation, me, stack.tier, WIRE_VERSION, has_hub=True)
            addresses = self._joining.book.addresses_of(primary_id, state.settings.primary_address)
            state.tell(addresses, hello)

    def _has_lasted(self, wait_ns: int) -> bool:
        """Return True once the current condition has held for `wait_ns`."""
        if self._since_ns is None:
            self._since_ns = self._state.now_ns
        return self._state.now_ns - self._since_ns >= wait_ns

    def _campaign(self) -> None:
        """Propose this hub as the pool's leader."""
        settings = self._state.settings
        value: Json = {"hub": settings.id, "instead_of": settings.stands_by_for}
        self._is_campaigning, self._since_ns = True, None
        try:
            scope = SCOPES[self._tier]
            self._decisions.propose(self._on_decided, scope, LEAD_KEY, value, DECIDE_NS, exactly_next=True, own=True)
        except MpregError:
            self._is_campaigning = False  # retried after the same delay

    def _on_decided(self, outcome: Struct | MpregError) -> None:
        self._is_campaigning = False
        stack = self._state.stack_of(self._tier)
        if stack is None or not isinstance(outcome, DecisionMade) or not outcome.applied:
            return
        if not any(serves(member, stack.tier) for member in stack.table.present()):
            self._change(stack, stands_by=False, why=f"{self._state.settings.stands_by_for} is gone")
            self._joining.start_anew()

    def _step_down(self, stack: PoolStack) -> None:
        primary = self._state.settings.stands_by_for
        self._change(stack, stands_by=True, why=f"{primary} is back")
        assert primary is not None
        self._joining.attach(stack, primary)
        for other in self._state.lowest_first():
            other.is_leaving = other is not stack

    def _leave_when_idle(self, above: PoolStack, stack: PoolStack) -> None:
        """Leave the pool above once this node's proposals and reads have ended. New ones go to the primary."""
        state, views = self._state, self._decisions.views(above)
        is_proposing = any(view.status == "pending" and view.proposal.proposer == state.id for view in views)
        if not (is_proposing or self._decisions.oldest_read()) or self._has_lasted(DECIDE_NS):
            self._since_ns = None
            self._pools.leave(above, f"{state.settings.stands_by_for} leads {stack.pool} again")

    def _change(self, stack: PoolStack, *, stands_by: bool, why: str) -> None:
        state = self._state
        state.stands_by, state.parent, self._since_ns = stands_by, None, None
        state.emit(stack, SuccessionChanged(leads=not stands_by, reason=why))
        state.announce()
