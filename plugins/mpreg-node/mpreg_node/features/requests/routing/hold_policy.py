"""Hold policy: decides whether a request without a route waits for one or fails at once.

Routes disappear briefly while hubs fail over and instances move, so waiting is often better than failing. A request is
held in these cases:

- This node is moving between two hubs.
- Its routers have not yet seen a change of a pool.
- The service was available a moment ago: it replied, or a node or program that served it was lost or is draining.
- A node on the path has just seen the service withdrawn. Only the hubs between the old and the new place of a service
  see that, so they mark their refusal `is_transient`. If a node has moved, they do so until its services are back.
  Any other withdrawal may be final. It gets the time that the move of a client or an application takes on these links.

A request for a service that was not served recently fails at once, unless a hub has just joined or left. So does a
request whose target another node chose, because that node may have a second candidate, and any forwarded request at a
draining node. Only the first node waits for a lost service: it may return behind any node on the path, and requests
never go backwards.

A request with `wait_for_ready` is always held at its first node (`parking.py`).
"""

from collections.abc import Iterator

from mpreg_core.backoff import Backoff
from mpreg_core.ids import NodeId
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.features.topology.hierarchy import VIEW_NS
from mpreg_node.kernel.hierarchy.uplink import MOVING_NS, Uplink
from mpreg_node.kernel.member_table import MemberEntry
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.directory_rows import INSTANCE, SERVICE

LOST_NS = 5 * NS_PER_S
"""Hold time if the server was lost or has no route. The federation recovers and clients reconnect within it."""

GONE_NS = NS_PER_S
"""Hold time if the service is no longer known: it was deregistered, or is moving between hub summaries."""

MOVE_ROUND_TRIPS = 8
"""Until a moved node's services are known again: TCP and TLS handshakes in both directions (4), the probe and the
first page of its table (2), and the way from its new hub to the others, whose links may be longer than this node's."""

WAITS_NS = Backoff(50 * NS_PER_MS, 200 * NS_PER_MS)
"""Delays between the route lookups of a held request."""

VIEW_WAITS = 2
"""Number of times that a request waits `VIEW_NS` for the routers' view of a changing pool."""

NOTED_NS = 10 * NS_PER_MS
"""Least interval between two updates of a target's last-seen time."""

REMEMBERED_MAX = 4_096


class HoldPolicy:
    """Remembers recently available targets (`FlowKey.target`) and recently lost members."""

    def __init__(self, state: NodeState, uplink: Uplink, directory: Directory) -> None:
        self._state = state
        self._uplink = uplink
        self.directory = directory
        # values: when the target was last seen, and `unknown_ns`
        self._last_seen: BoundedCache[FlowKey, tuple[int, int]] = BoundedCache(REMEMBERED_MAX)
        self._gone: BoundedCache[NodeId, NodeId] = BoundedCache(REMEMBERED_MAX)
        self._noted: set[object] = set()  # served within the last `NOTED_NS`; all sticky keys count as one
        self._noted_until_ns = 0

    def on_served(self, flow: FlowKey) -> None:
        """Record that a request's target has replied."""
        if self._state.now_ns >= self._noted_until_ns:
            self._noted, self._noted_until_ns = set(), self._state.now_ns + NOTED_NS
        it = flow.selection
        noted = flow if it is None else (flow.service, flow.node, flow.instance, flow.is_proxied, it.tags)
        if noted not in self._noted:
            self._noted.add(noted)
            self.expect(flow, GONE_NS)

    def expect(self, flow: FlowKey, unknown_ns: int) -> None:
        """Record that a request's target was just available. Hold requests for `unknown_ns` if it becomes unknown."""
        now_ns, target = self._state.now_ns, flow.target
        seen_ns, waits_ns = self._last_seen.get(now_ns, target) or (0, 0)
        if now_ns - seen_ns >= NOTED_NS or unknown_ns > waits_ns:
            self._last_seen.keep(now_ns, target, (now_ns, unknown_ns), now_ns + LOST_NS)

    def on_gone(self, node: NodeId) -> None:
        self._gone.keep(self._state.now_ns, node, node, self._state.now_ns + LOST_NS)

    def wait_ns(self, pending: PendingRequest) -> int | None:
        """Return the delay until the next route lookup, or None if the request must fail now."""
        if pending.search.holds < VIEW_WAITS and any(stack.view_dirty for stack in self._state.stacks.values()):
            return VIEW_NS
        if not self._uplink.is_moving() and not self._is_expected(pending):
            return None
        return WAITS_NS.delay(pending.search.holds)

    def holds_refused(self, pending: PendingRequest) -> bool:
        """Bound the wait after a balancer's refusal. The service replies to others, so it is expected for ever."""
        is_early = self._state.now_ns < pending.started_ns + GONE_NS
        return pending.previous is None and (is_early or self._uplink.is_moving())

    def is_transient(self, pending: PendingRequest) -> bool:
        """Return True if a request has no route because its target may be moving between hubs."""
        flow, directory = pending.flow, self.directory
        if pending.search.is_transient:
            return True
        if flow.node is not None or flow.climb is not None:
            return False
        is_stale = flow.hub == self._state.id  # the previous hop still has this hub's row
        key = SERVICE + flow.service if flow.instance is None else INSTANCE + flow.instance
        if not (is_stale or directory.is_moving(key) or directory.was_withdrawn(key, self._move_ns())):
            return False
        return not (directory.groups(flow.service) if flow.instance is None else directory.holders(flow.instance))

    def _move_ns(self) -> int:
        """Return the time within which a withdrawn row may return. It grows with distance while hubs come and go."""
        far_ns = GONE_NS + MOVE_ROUND_TRIPS * max((it.usual_rtt_ns for it in self._other_hubs()), default=0)
        return far_ns if self._is_hub_draining() or self._has_hub_changed(far_ns) else GONE_NS

    def _is_expected(self, pending: PendingRequest) -> bool:
        flow = pending.flow
        if pending.previous is not None and (flow.node is not None or flow.hub is not None or self._state.draining):
            return False
        now_ns = self._state.now_ns
        seen = self._last_seen.get(now_ns, flow.target)
        if seen is not None and (pending.search.is_known or now_ns < sum(seen)):
            return True
        if pending.previous is None and flow.node is None:
            since_ns = (pending.search.held_ns or now_ns) if flow.is_proxied else pending.started_ns
            is_early = now_ns < since_ns + GONE_NS  # a proxy may have waited longer for a ticket
            if (is_early or seen is not None) and self._is_hub_draining():
                return True  # its clients are moving, and this node may never have called them
            if is_early and (self._has_hub_changed(GONE_NS) or (seen is not None and flow.is_proxied)):
                return True  # a proxy's hub may only be silent
            if now_ns < pending.started_ns + MOVING_NS and self.is_transient(pending):
                return True
        lost = self._gone.things(now_ns)
        if pending.previous is not None or not lost:
            return False
        # A recently seen service may have been deregistered by a client that had to leave the lost member.
        is_anywhere = flow.node is None and flow.instance is None
        return seen is not None or (is_anywhere and any(self._served(node, flow.service) for node in lost))

    def _is_hub_draining(self) -> bool:
        return any(hub.draining and hub.is_present for hub in self._state.summaries().values())

    def _has_hub_changed(self, within_ns: int) -> bool:
        """Return True if another hub has just joined or left, so its directory or clients may not have arrived yet."""
        since_ns = self._state.now_ns - within_ns
        return any(it.member.status in ("alive", "left") and it.since_ns > since_ns for it in self._other_hubs())

    def _other_hubs(self) -> Iterator[MemberEntry]:
        for stack in self._state.lowest_first():
            if stack.tier != "local":
                yield from (it for it in stack.table if it.member.tier != "cluster" and it.member.id != self._state.id)

    def _served(self, node: NodeId, service: str) -> bool:
        members = ((stack, stack.table.member(node)) for stack in self._state.lowest_first())
        return any(it is not None and SERVICE + service in self.directory.rows_of(stack, it) for stack, it in members)
