"""The whole registration of one instance, from the node that has it. The catalog lacks its `ttl` and its `home`."""

from msgspec import Struct

from mpreg_core import Cluster, ClusterId, NodeId
from mpreg_core.names import Name
from mpreg_node import FeatureAccess

REGISTRATION = "mpreg.operations.cluster"
"""Internal service that returns one registration."""

TIMEOUT_S = 2.0


class RegistrationCall(Struct, forbid_unknown_fields=True):
    """Asks for the instance with this id."""

    id: Name


class Registrations:
    """Fetches registrations from other nodes, and serves this node's."""

    def __init__(self, access: FeatureAccess) -> None:
        self._access = access

    async def fetch(self, node: NodeId, instance_id: ClusterId) -> Cluster | None:
        """None if that node does not have it. Raises `MpregError`."""
        found: Cluster | None = await self._access.ask(
            node, REGISTRATION, RegistrationCall(instance_id), Cluster | None, timeout_s=TIMEOUT_S, idempotent=True
        )
        return found

    async def on_query(self, call: RegistrationCall) -> Cluster | None:
        """Answer another node's query."""
        return next((instance for instance in self._access.node.clusters() if instance.id == call.id), None)
