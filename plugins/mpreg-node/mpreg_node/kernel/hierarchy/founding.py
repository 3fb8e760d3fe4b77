"""When a hub without stored state may found the pool that it leads. Two founders would both grant the same lock.

- A global hub needs a majority of the global hubs that it names, with itself (`named_hubs.py`). `bootstrap_expect`
  overrides that count.
- A regional hub needs a place in the global pool, in which no other hub leads its region.

The hub's record says whether it `waits`, so that no other member founds the pool without it (`PoolStack.awaited`).
It serves requests and admits nodes meanwhile.
"""

from mpreg_core.contracts.events import JoinRefused
from mpreg_core.contracts.members import Founding
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.kernel.frames import Refused
from mpreg_node.kernel.hierarchy.admission import may_act_for, region_taken
from mpreg_node.kernel.hierarchy.join import REFUSED_LOG_NS, Joiner
from mpreg_node.kernel.hierarchy.named_hubs import NamedHubs
from mpreg_node.kernel.hierarchy.uplink import Uplink
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

CHECK_NS = 250 * NS_PER_MS

REPORT_AFTER_NS = 3 * NS_PER_S
"""Hubs that start together meet within this time, so no wait is logged before."""


class Founder(Timer):
    """Sets `NodeState.founding` and `NodeState.awaits`, until the engine of the hub's own pool knows its voters."""

    def __init__(self, state: NodeState, pools: Pools, uplink: Uplink, joining: Joiner) -> None:
        self._state = state
        self._pools = pools
        self._uplink = uplink
        self._joining = joining
        self.named = NamedHubs(state, joining)
        self._report_ns = NEVER_NS

    def prepare(self) -> None:
        """Hold the founding back before the node enters its pools, if it names a hub that could be a rival."""
        state, settings = self._state, self._state.settings
        if settings.tier == "global":
            expected = settings.bootstrap_expect
            may_have_rival = expected > 1 if expected else bool(self.named.addresses)
        else:
            may_have_rival = settings.tier == "regional" and bool(settings.home_hub or settings.seeds)
        if may_have_rival and not state.stands_by:
            state.founding, state.awaits = "waits", "it has just started"

    def start(self) -> None:
        """Make the first check. No other node has this node's record yet, so a change needs no new incarnation."""
        self._report_ns = self._state.now_ns + REPORT_AFTER_NS
        if self._review():
            for stack in self._state.lowest_first():
                stack.introduce()

    def hurry(self) -> None:
        """Check now, because a member has changed or has responded."""
        if self._state.founding:
            self.due_ns = self._state.now_ns

    def on_deadline(self) -> None:
        """Check again, and announce a change."""
        state = self._state
        if self._review():
            state.announce()
        if state.awaits and state.settings.tier == "global" and state.now_ns >= self._report_ns:
            self._report_ns = state.now_ns + REFUSED_LOG_NS
            hint = "start those hubs, correct federation.seeds and federation.peers, or set federation.bootstrap_expect"
            state.emit(None, JoinRefused("nobody", f"this hub founds no global pool yet: {state.awaits}", hint))

    def _review(self) -> bool:
        """Return True if this node's record has changed."""
        state, stack = self._state, self._state.stack_of(self._state.led_tier)
        self.due_ns = NEVER_NS
        if not state.founding or stack is None or state.phase == "stopped":
            return False
        founding: Founding = ""
        if stack.counted() or stack.consensus.part.companion is not None:  # or an external system decides
            state.awaits = ""
        else:
            state.awaits = self._global_obstacle(stack) if stack.tier == "global" else self._regional_obstacle()
            founding, self.due_ns = "waits" if state.awaits else "ready", state.now_ns + CHECK_NS
        before, state.founding = state.founding, founding
        return founding != before

    def _global_obstacle(self, stack: PoolStack) -> str:
        state, hubs = self._state, [it.member for it in stack.table if it.member.leads("global")]
        if expected := state.settings.bootstrap_expect:
            state.expects_hubs, met = expected > 1, sum(hub.status != "left" for hub in hubs)
            if met >= expected or state.founding == "ready":
                return ""
            return f"it has found {met} of the {expected} global hubs of federation.bootstrap_expect"
        if any(not hub.founding and hub.status == "alive" for hub in hubs):
            return ""  # that hub has the pool, or founds it with this one
        met, missing = self.named.survey(stack)
        state.expects_hubs = met + len(missing) > 1
        if met > len(missing):
            return ""
        return f"it has met {met} of {met + len(missing)} global hubs, and waits for {', '.join(missing)}"

    def _regional_obstacle(self) -> str:
        state, upper = self._state, self._state.upper_stack()
        if upper is None or not self._uplink.attached():
            why = self._joining.refusal or "it has no global hub yet"
            return f"it founds the pool of its region only after it has joined the global pool: {why}"
        me = state.own_record("global")
        if refusal := region_taken(upper, me):  # two global hubs have admitted one each
            self._pools.leave(upper, refusal[1])
            self._uplink.move(None, refusal[1])
            self._joining.start_anew()
            self._joining.on_refused(state.id, Refused("global", *refusal))
            if not state.draining:
                state.set_phase("joining", refusal[1])
            return refusal[1]
        if standbys := [member.id for member in upper.table.present() if may_act_for(member, me)]:
            return f"it waits for {standbys[0]}, which has the pool of its region"
        has_one_hub = sum(member.leads("global") for member in upper.table.present()) == 1
        return upper.awaited() or ("" if has_one_hub or self._uplink.is_settled() else "it has just joined")
