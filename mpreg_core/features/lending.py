"""The registered clusters of a hub that drains: other hubs serve them until it is back.

The hub that drains asks the successors of its clusters (`registry/takeover.py`) to take them in, a few at a time. Each
such cluster has the hub as its `home`. When the home hub runs again, the other one gives the cluster back, also after a
takeover. So an application stays reachable while its hub restarts, and belongs to the same hub as before. If the hub
never comes back, the other one keeps the cluster.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice

import msgspec
from msgspec.structs import replace

from mpreg_client.clusters import Cluster
from mpreg_client.registering import is_reachable
from mpreg_client.wire.services import CLUSTERS, ClustersCall
from mpreg_core.contracts.events import NodeStateChanged
from mpreg_core.features.registry.clusters import Clusters
from mpreg_core.features.registry.takeover import Takeover
from mpreg_core.features.requests.pending import Outcome
from mpreg_core.features.requests.requests import Requests
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.node.feature import Feature
from mpreg_core.node.pool_stack import PoolStack
from mpreg_core.node.state import NodeState
from mpreg_core.units import NEVER_NS, NS_PER_S

LOOK_NS = NS_PER_S
ANSWER_NS = 3 * NS_PER_S
ASKED_MAX = 64
"""So many clusters are on their way at once."""


class Lending(Feature):
    """`_lent` are the clusters of this hub that others serve now, `_refused` says how many hubs did not take one."""

    def __init__(self, state: NodeState, clusters: Clusters, takeover: Takeover, requests: Requests) -> None:
        self._state = state
        self._clusters = clusters
        self._takeover = takeover
        self._requests = requests
        self._lent: set[ClusterId] = set()
        self._refused: dict[ClusterId, int] = {}
        self._asked: set[ClusterId] = set()
        self._due_ns = 0
        self.timed = (self,)
        self.events = {NodeStateChanged: self._on_life}

    @property
    def due_ns(self) -> int:
        return self._due_ns if self._state.life == "draining" or self._clusters.guests else NEVER_NS

    def _on_life(self, _: PoolStack | None, event: NodeStateChanged) -> None:
        self._lent.clear()
        self._refused.clear()
        self._due_ns = self._state.now_ns

    def on_deadline(self) -> None:
        """Lend what is still here if this hub drains. Else give back what belongs to others."""
        self._due_ns = self._state.now_ns + LOOK_NS
        room = ASKED_MAX - len(self._asked)
        if self._state.life == "draining":
            for cluster in list(islice(self.left(), room)):
                home = cluster.home or self._state.id
                self._ask("lend", self._others(cluster)[self._refused.get(cluster.id, 0)], replace(cluster, home=home))
            return
        guests = [self._clusters.get(name) for name in sorted(self._clusters.guests - self._asked)]
        back = {home for home in {each.home for each in guests} if self._is_usable(home)}
        for cluster in [each for each in guests if each.home in back][:room]:
            self._ask("return", cluster.home, replace(cluster, home=""))

    def left(self) -> Iterator[Cluster]:
        """The clusters that another hub may still take in."""
        here = (each for each in self._clusters.known() if each.id not in self._lent and each.id not in self._asked)
        return (each for each in here if self._refused.get(each.id, 0) < len(self._others(each)))

    def is_over(self) -> bool:
        """True if this hub has nothing to lend any more."""
        return not self._asked and next(self.left(), None) is None

    def _others(self, cluster: Cluster) -> list[NodeId]:
        """The cluster's successors, and then the local hubs of an older release, which have no place among these."""
        state, stack = self._state, self._state.own_pool()
        me = stack.table.member(state.id) if stack is not None else None
        if me is None:
            return []
        hubs = (hub for hub in self._clusters.hubs_with_room() if hub.tier == state.settings.tier == "local")
        others = (hub.hub for hub in hubs if is_reachable(cluster, me.address.host, hub.address.host))
        return list(dict.fromkeys((*self._takeover.successors(cluster, me), *others)))

    def _is_usable(self, hub: NodeId) -> bool:
        member = self._state.member(hub)
        if member is not None and member.status != "left":
            return member.status == "alive" and not member.draining
        summary = self._state.summaries().get(hub)
        return summary is not None and summary.is_usable

    def _ask(self, verb: str, hub: NodeId, cluster: Cluster) -> None:
        self._asked.add(cluster.id)
        call = msgspec.json.encode(ClustersCall(verb, cluster))
        answered = partial(self._answered, verb, cluster.id)
        self._requests.ask(answered, CLUSTERS, call, ANSWER_NS, idempotent=True, node=hub)

    def _answered(self, verb: str, cluster: ClusterId, outcome: Outcome) -> None:
        self._asked.discard(cluster)
        if not self._asked:
            self._due_ns = self._state.now_ns  # for the next ones
        if verb == "lend" and outcome.reply.code:
            self._refused[cluster] = self._refused.get(cluster, 0) + 1
        elif verb == "lend":
            self._lent.add(cluster)
        elif outcome.reply.code:  # the home hub drains still, or again
            self._due_ns = self._state.now_ns + LOOK_NS
        elif cluster in self._clusters.guests:
            self._clusters.release(cluster)
