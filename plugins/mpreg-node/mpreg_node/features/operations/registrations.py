"""The whole registration of one cluster, from the node that has it. The catalog lacks its `ttl` and its `home`."""

from msgspec import Struct

from mpreg_core import Cluster, ClusterId, NodeId
from mpreg_core.names import Name
from mpreg_node import FeatureAccess

CLUSTER = "mpreg.operations.cluster"
"""The service by which nodes ask each other."""

TIMEOUT_S = 2.0


class ClusterCall(Struct, forbid_unknown_fields=True):
    """Asks for the cluster with this id."""

    id: Name


class Registrations:
    """Asks other nodes, and answers them."""

    def __init__(self, access: FeatureAccess) -> None:
        self._access = access

    async def fetch(self, node: NodeId, cluster: ClusterId) -> Cluster | None:
        """None if that node does not have it. Raises `MpregError`."""
        found: Cluster | None = await self._access.ask(
            node, CLUSTER, ClusterCall(cluster), Cluster | None, timeout_s=TIMEOUT_S, idempotent=True
        )
        return found

    async def tell(self, call: ClusterCall) -> Cluster | None:
        """The answer to another node."""
        return next((cluster for cluster in self._access.node.clusters() if cluster.id == call.id), None)
