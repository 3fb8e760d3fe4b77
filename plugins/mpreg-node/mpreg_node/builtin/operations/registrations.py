"""The whole registration of one cluster, from the node that has it. The catalog lacks its `ttl` and its `home`."""

from msgspec import Struct

from mpreg_core import Cluster, ClusterId, NodeId
from mpreg_core.names import Name
from mpreg_node import FeatureAccess

CLUSTER = "mpreg.operations.cluster"
"""Internal service that returns one registration."""

TIMEOUT_S = 2.0


class ClusterCall(Struct, forbid_unknown_fields=True):
    """Asks for the cluster with this id."""

    id: Name


class Registrations:
    """Fetches registrations from other nodes, and serves this node's."""

    def __init__(self, access: FeatureAccess) -> None:
        self._access = access

    async def fetch(self, node: NodeId, cluster: ClusterId) -> Cluster | None:
        """None if that node does not have it. Raises `MpregError`."""
        found: Cluster | None = await self._access.ask(
            node, CLUSTER, ClusterCall(cluster), Cluster | None, timeout_s=TIMEOUT_S, idempotent=True
        )
        return found

    async def on_query(self, call: ClusterCall) -> Cluster | None:
        """Answer another node's query."""
        return next((cluster for cluster in self._access.node.clusters() if cluster.id == call.id), None)
