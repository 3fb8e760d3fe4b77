"""Which requests wait where no way is left.

While hubs fail over and clusters move, a request that can wait is worth more to its caller than a refusal at once: it
waits while this node itself is between two hubs, while its routers have not seen yet how a pool has changed, or if the
service was there a moment ago: somebody answered, or a node or program that served it was lost or drains. A request for
what nobody has served of late is refused at once, unless a hub has just joined or left. So is a request that another
node sent to a place of its own choice, for that node may know a second place, and any request of another node at a node
that drains. Only the first node waits for what was lost: the service may come back behind any node on the way, and no
request goes back.
"""

from typing import TypeAlias

from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.bounded_cache import BoundedCache
from mpreg_node.features.hierarchy import VIEW_NS
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.rows import SERVICE
from mpreg_node.features.requests.frames import RequestFrame
from mpreg_node.features.requests.pending import Pending
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.uplink import Uplink

LOST_NS = 5 * NS_PER_S
"""So long a request waits for a service whose server was lost, or to which there is no way. In that time a federation
mends itself, and programs find another hub."""

GONE_NS = NS_PER_S
"""So long a request waits for a service that is known nowhere any more: it was withdrawn, or it is on its way from one
hub's summary to another's."""

WAITS_NS = (50 * NS_PER_MS, 100 * NS_PER_MS, 200 * NS_PER_MS)
"""Until a request looks for a way again; the last one repeats."""

VIEW_WAITS = 2
"""How often, by `VIEW_NS` each, a request waits for the routers' view of a pool that is changing."""

NOTED_NS = 10 * NS_PER_MS
"""What answers all the time is noted once in so long."""

REMEMBERED_MAX = 4_096

_Asked: TypeAlias = tuple[str, str | None, str | None]


class Holding:
    """What was there a moment ago: each service, cluster or node that was asked through this node, and lost members."""

    def __init__(self, state: NodeState, uplink: Uplink, directory: Directory) -> None:
        self._state = state
        self._uplink = uplink
        self._directory = directory
        # when it was there, and `unknown_ns`
        self._there: BoundedCache[_Asked, tuple[int, int]] = BoundedCache(REMEMBERED_MAX)
        self._gone: BoundedCache[NodeId, NodeId] = BoundedCache(REMEMBERED_MAX)

    def expect(self, frame: RequestFrame, unknown_ns: int) -> None:
        """What a request asked for is there, or was until a moment ago. `unknown_ns` is how long to wait for it."""
        now_ns, asked = self._state.now_ns, _asked(frame)
        seen_ns, waits_ns = self._there.get(now_ns, asked) or (0, 0)
        if now_ns - seen_ns >= NOTED_NS or unknown_ns > waits_ns:
            self._there.keep(now_ns, asked, (now_ns, unknown_ns), now_ns + LOST_NS)

    def on_gone(self, node: NodeId) -> None:
        self._gone.keep(self._state.now_ns, node, node, self._state.now_ns + LOST_NS)

    def wait_ns(self, pending: Pending) -> int | None:
        """How long a request without a way waits until it looks again; None if it is to be refused."""
        if pending.holds < VIEW_WAITS and any(stack.view_dirty for stack in self._state.stacks.values()):
            return VIEW_NS
        if not self._uplink.is_moving() and not self._is_expected(pending):
            return None
        return WAITS_NS[min(pending.holds, len(WAITS_NS) - 1)]

    def _is_expected(self, pending: Pending) -> bool:
        frame = pending.frame
        if pending.previous is not None and (frame.node is not None or frame.hub is not None or self._state.draining):
            return False
        now_ns = self._state.now_ns
        seen = self._there.get(now_ns, _asked(frame))
        if seen is not None and (pending.is_known or now_ns < sum(seen)):
            return True
        is_early = pending.previous is None and frame.node is None and now_ns < pending.started_ns + GONE_NS
        may_move = is_early or (seen is not None and pending.previous is None and frame.node is None)
        if may_move and any(hub.draining and hub.is_present for hub in self._state.summaries().values()):
            return True  # its programs are on their way, and this node may never have asked them before
        if is_early and self._has_hub_changed():
            return True
        lost = self._gone.things(now_ns)
        if pending.previous is not None or not lost:
            return False
        # What answered lately may have been withdrawn by a program that had to leave the lost member.
        is_anywhere = frame.node is None and frame.cluster is None
        return seen is not None or (is_anywhere and any(self._served(node, frame.service) for node in lost))

    def _has_hub_changed(self) -> bool:
        """True if another hub has just joined or left: its directory, or its programs, may still be on their way."""
        state = self._state
        return state.settings.tier != "cluster" and any(
            it.member.tier != "cluster"
            and it.member.id != state.id
            and it.member.status in ("alive", "left")
            and state.now_ns < it.since_ns + GONE_NS
            for stack in state.lowest_first()
            if stack.tier != "local"
            for it in stack.table
        )

    def _served(self, node: NodeId, service: str) -> bool:
        members = ((stack, stack.table.member(node)) for stack in self._state.lowest_first())
        return any(it is not None and SERVICE + service in self._directory.rows_of(stack, it) for stack, it in members)


def _asked(frame: RequestFrame) -> _Asked:
    return frame.service, frame.cluster, frame.node
