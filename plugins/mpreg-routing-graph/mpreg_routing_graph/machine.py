"""The graph router: link-state routing inside a pool (as OSPF, RFC 2328, without areas).

Each member floods a link-state advertisement (LSA). From these every member computes the least-cost paths from itself.
`Destinations` says which members lead to a target; the graph decides which next hop leads to one of them best: the
direct link, which always exists, or a path over other members where that is cheaper by a margin. The next hop
that was announced last for a hub has that margin, too, so paths of nearly equal cost do not take turns. A smaller
gain counts once it has lasted, much as with the smoothed metric of Babel (RFC 8966, appendix A.3).

Loop freedom: a hop over another member is taken only if that member is nearer to the exit than this node (the
feasibility condition of EIGRP, RFC 7868), so the distance falls with each; a direct hop ends the route. With differing
knowledge, `avoid` keeps a request from coming back.
"""

from msgspec import Struct

from mpreg_core import (
    NOTHING,
    NS_PER_S,
    Backoff,
    Effect,
    Effects,
    Emit,
    Forward,
    Local,
    Member,
    NodeId,
    Policy,
    Refuse,
    Route,
    Send,
    StrategyContext,
    Target,
    View,
    ns,
)
from mpreg_core.toolbox import Announcements, Destinations, Outliers, Ways, reason_of, standing
from mpreg_routing_graph.links import SETTLED_SHARE, OwnLinks, cost_us
from mpreg_routing_graph.messages import LinkState
from mpreg_routing_graph.options import GraphOptions
from mpreg_routing_graph.policies import weight
from mpreg_routing_graph.topology import Topology

POLICIES: tuple[Policy, ...] = ("optimal", "fastest", "balanced", "geographic")
PATHS_MAX = 3  # over other members, to one exit
EXITS_MAX = 16  # looked at for one target
ALTERNATIVES_MAX = 7
KEPT_HOPS_MAX = 64  # hubs whose announced next hop has the margin; the others get the cheapest each time
REFRESHES_PER_S_MAX = 100  # that a member gets, whatever the size of the pool
ANNOUNCE_AFTER_NS = NS_PER_S // 5  # so that a burst of news is one announcement


class Decision(Struct, frozen=True):
    """A cached route, its paths (best first), and all members on them."""

    route: Route
    paths: tuple[tuple[NodeId, ...], ...] = ()
    visits: frozenset[NodeId] = frozenset()


class GraphSnapshot(Struct, frozen=True):
    """Status for operators. `ejected` are the outlier next hops; `dropped` counts stale or foreign LSAs."""

    members: int
    origins: int
    links: int
    own_links: int
    seq: int
    decisions: int
    ejected: tuple[NodeId, ...]
    dropped: int


class GraphRouter:
    """A router for one pool."""

    def __init__(self, context: StrategyContext, options: GraphOptions) -> None:
        self._view = View(
            me=context.me.id, tier=context.tier, members={context.me.id: context.me}, rtts_ns={}, hub=None, below={}
        )
        self._options = options
        self._rng = context.rng
        self._started_ms = context.me.started_ms
        self._outliers = Outliers(options.eject_after, ns(options.eject_time), ns(options.eject_time_max))
        self._destinations = Destinations()
        self._destinations.update(self._view)
        self._links = OwnLinks(options.hysteresis, options.max_links, ns(options.settle_time))
        self._topology = Topology(self._view)
        self._peers: list[NodeId] = []
        self._decisions: dict[Policy, dict[Target, Decision]] = {policy: {} for policy in POLICIES}
        self._announcements = Announcements()
        self._announced: dict[NodeId, NodeId] = {}  # hub -> its next hop under the policy `optimal`
        self._cheaper: dict[NodeId, tuple[NodeId, int]] = {}  # hub -> a next hop within the margin, and since when
        self._advertised: LinkState | None = None
        self._advertised_at: int | None = None
        self._advertise_at: int | None = None
        self._refresh_ns = ns(options.update_interval)
        self._announce_at: int | None = None
        self._dropped = 0

    def on_message(self, now_ns: int, sender: NodeId, message: LinkState) -> Effects:
        """Install a new LSA, and flood it on in a large pool. Drop one that is not new."""
        changed = self._topology.learn(message)
        if changed is None:
            self._dropped += 1
            return NOTHING
        if changed:
            self._invalidate_routes(now_ns)
        if len(self._peers) <= self._options.flood_direct:
            return NOTHING
        to = [peer for peer in self._sample() if peer not in (sender, message.origin)]
        return (Send(tuple(to), message),) if to else NOTHING

    def on_view(self, now_ns: int, view: View) -> Effects:
        """Adopt a new view, and advertise this node's links if they changed.

        In a small pool a new member also triggers an advertisement, because it missed the earlier ones.
        """
        before, self._view = self._view, view
        self._peers = sorted(peer for peer in view.members if peer != view.me)
        self._destinations.update(view)
        self._outliers.keep(view.members)
        small = len(self._peers) <= self._options.flood_direct
        return self._measure(now_ns, advertise=small and any(_is_new(m, before) for m in view.members.values()))

    def on_outcome(self, now_ns: int, next_hop: NodeId, ok: bool, duration_ns: int) -> Effects:
        """Outlier detection: consecutive failures remove the link to a next hop for a while."""
        if next_hop not in self._view.members or not self._outliers.record(now_ns, next_hop, ok):
            return NOTHING
        return self._measure(now_ns)

    def on_deadline(self, now_ns: int) -> Effects:
        """End ejections, advertise links and announce changed next hops, whichever is due."""
        effects: list[Effect] = []
        if self._outliers.expire(now_ns):
            effects += self._measure(now_ns)
        if self._advertise_at is not None and self._advertise_at <= now_ns:
            effects += self._advertise(now_ns)
        if self._announce_at is not None and self._announce_at <= now_ns:
            effects += self._announce(now_ns)
        return effects

    def next_deadline(self) -> int | None:
        """The first of the three."""
        times = (self._outliers.next_deadline(), self._advertise_at, self._announce_at)
        return min((time for time in times if time is not None), default=None)

    def on_leave(self, now_ns: int) -> Effects:
        """Send nothing: the others drop this node's links when it leaves the member table."""
        return NOTHING

    def snapshot(self) -> GraphSnapshot:
        """Sizes, the sequence number and ejections."""
        return GraphSnapshot(
            members=len(self._view.members),
            origins=len(self._topology),
            links=len(self._topology.paths("optimal")),
            own_links=len(self._links.costs),
            seq=self._advertised.seq if self._advertised is not None else 0,
            decisions=sum(len(decisions) for decisions in self._decisions.values()),
            ejected=self._outliers.ejected(),
            dropped=self._dropped,
        )

    def route(self, target: Target, avoid: frozenset[NodeId], policy: Policy) -> Route:
        """Return the route to a target. It is cached until the paths change."""
        decision = self._decisions[policy].get(target) or self._decide(target, policy)
        if not avoid or avoid.isdisjoint(decision.visits):
            return decision.route
        left = [path for path in decision.paths if avoid.isdisjoint(path)]
        if not left:
            hops = ", ".join(path[0] for path in decision.paths)
            return Refuse(f"only ejected hops are left ({hops}): {reason_of(decision.route)}")
        return self._forward(left, f"{reason_of(decision.route)}; avoiding {decision.paths[0][0]}")

    def _decide(self, target: Target, policy: Policy) -> Decision:
        ways = self._destinations.ways(target)
        if isinstance(ways, Local | Refuse):
            decision = Decision(ways)
        else:
            paths = self._ranked(ways, policy, self._options.margin)
            visits = frozenset(member for path in paths for member in path)
            decision = Decision(self._forward(paths, ways.reason), tuple(paths), visits)
        decisions = self._decisions[policy]
        if len(decisions) >= self._options.max_graph_cache_size:
            decisions.clear()
        decisions[target] = decision
        return decision

    def _forward(self, paths: list[tuple[NodeId, ...]], reason: str) -> Forward:
        best = paths[0]
        cost = self._topology.cost_us(best, self._direct_us(best[0]))
        over = f"; via {', '.join(best[:-1])}" if best[1:] else ""
        return Forward(best[0], cost * 1_000, reason + over, tuple(path[0] for path in paths[1:]))

    def _ranked(self, ways: Ways, policy: Policy, margin: float) -> list[tuple[NodeId, ...]]:
        """The best path for each next hop, best first.

        Paths sort by these keys, in order: an ejected direct link last, a last resort after all exits, an unfit exit
        after fit ones, then weight. The direct link and the announced next hop are favoured by the margin.
        """
        members, me = self._view.members, self._view.members.get(self._view.me)
        paths = self._topology.paths(policy)
        ranked: list[tuple[bool, bool, int, float, tuple[NodeId, ...]]] = []
        for last, exits in ((False, ways.exits), (True, ways.last_resort)):
            for goal in exits[:EXITS_MAX]:
                fitness = standing(members.get(goal))
                direct = weight(policy, self._direct_us(goal), me, members.get(goal))
                direct_rank = direct * (1.0 - margin)
                ranked.append((goal in self._outliers, last, fitness, direct_rank, (goal,)))
                announced = self._announced.get(goal) if policy == "optimal" else None
                for total, path in paths.disjoint(goal, PATHS_MAX):
                    is_kept = path[0] == announced and total - self._direct_us(path[0]) < paths.distance(goal)
                    rank = total * (1.0 - margin) if is_kept else total
                    ranked.append((False, last, fitness, rank, path))
        best: dict[NodeId, tuple[NodeId, ...]] = {}
        for *_, path in sorted(ranked):
            best.setdefault(path[0], path)
        return list(best.values())[: 1 + ALTERNATIVES_MAX]

    def _direct_us(self, peer: NodeId) -> int:
        return self._links.costs.get(peer) or cost_us(self._view, peer)

    def _measure(self, now_ns: int, *, advertise: bool = False) -> Effects:
        """Update the graph from the view. Changed links are advertised at most once per `update_interval`."""
        changed = self._links.measure(now_ns, self._view, self._outliers)
        self._topology.on_view(self._view, self._links.costs)
        self._invalidate_routes(now_ns)
        if not changed and not (advertise and self._advertised is not None):
            return NOTHING
        hold_ns = self._refresh_ns = ns(self._options.update_interval)
        at = now_ns if self._advertised_at is None else max(now_ns, self._advertised_at + hold_ns)
        if at <= now_ns:
            return self._advertise(now_ns)
        assert self._advertise_at is not None, "an earlier advertisement has scheduled its refresh"
        self._advertise_at = min(self._advertise_at, at)
        return NOTHING

    def _advertise(self, now_ns: int) -> Effects:
        """Send this node's LSA and schedule its refresh.

        While nothing changes, refreshes back off as in Trickle (RFC 6206). `seq` follows the clock, so it grows even if
        the machine is rebuilt.
        """
        seq = max(now_ns, self._advertised.seq + 1 if self._advertised is not None else 0)
        self._advertised = LinkState(self._view.me, self._started_ms, seq, self._links.to_advertise(self._view))
        self._advertised_at = now_ns
        large = len(self._peers) > self._options.flood_direct
        refresh_min_s = len(self._peers) * self._options.flood_fanout / REFRESHES_PER_S_MAX if large else 0.0
        self._advertise_at = now_ns + round(self._refresh_ns * self._rng.uniform(1.0, 1.25))
        limit_ns = ns(max(self._options.refresh_interval, refresh_min_s))  # it changes with the size of the pool
        self._refresh_ns = Backoff(self._refresh_ns, limit_ns).delay(1)
        to = self._sample() if large else self._peers
        return (Send(tuple(to), self._advertised),) if to else NOTHING

    def _sample(self) -> list[NodeId]:
        return self._rng.sample(self._peers, min(self._options.flood_fanout, len(self._peers)))

    def _invalidate_routes(self, now_ns: int) -> None:
        for decisions in self._decisions.values():
            decisions.clear()
        if self._announce_at is None or self._announce_at > now_ns + ANNOUNCE_AFTER_NS:
            self._announce_at = now_ns + ANNOUNCE_AFTER_NS

    def _announce(self, now_ns: int) -> list[Emit]:
        """Emit an event for each changed next hop towards a region or hub."""
        routes = {
            hub: self.route(Target(node=hub), frozenset(), "optimal") for hub in self._destinations.hubs[:KEPT_HOPS_MAX]
        }
        hops = self._settled(now_ns, {hub: way.next_hop for hub, way in routes.items() if isinstance(way, Forward)})
        announced = {hub: hop for hub, hop in hops.items() if hop != hub}
        settle_ns = ns(self._options.settle_time)
        self._announce_at = min((since_ns + settle_ns for _, since_ns in self._cheaper.values()), default=None)
        if announced != self._announced:
            self._announced = announced
            self._decisions["optimal"].clear()
        return self._announcements.changes(
            self._destinations, lambda target: self.route(target, frozenset(), "optimal")
        )

    def _settled(self, now_ns: int, hops: dict[NodeId, NodeId]) -> dict[NodeId, NodeId]:
        """Return the next hops towards hubs, switching to any that has been slightly cheaper for `settle_time`."""
        before, self._cheaper, settled = self._cheaper, {}, dict(hops)
        for hub, hop in hops.items() if self._options.settle_time else ():
            ways = self._destinations.ways(Target(node=hub))
            assert isinstance(ways, Ways), "there is a next hop"
            best = self._ranked(ways, "optimal", SETTLED_SHARE * self._options.margin)[0][0]
            if best == hop:
                continue
            since_ns = before[hub][1] if hub in before and before[hub][0] == best else now_ns
            if now_ns - since_ns >= ns(self._options.settle_time):
                settled[hub] = best
            else:
                self._cheaper[hub] = best, since_ns
        return settled


def _is_new(member: Member, before: View) -> bool:
    """True if the member is new, or has restarted."""
    known = before.members.get(member.id)
    return known is None or known.started_ms != member.started_ms
