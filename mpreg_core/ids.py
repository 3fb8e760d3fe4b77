"""Names of things: nodes, pools, instances, regions and the closed vocabularies of the federation."""

from typing import Literal

from mpreg_core.names import PLANES as PLANES
from mpreg_core.names import TIERS as TIERS
from mpreg_core.names import Plane as Plane
from mpreg_core.names import Tier as Tier
from mpreg_core.names import is_id, pool_id

NodeId = str
PoolId = str
ClusterId = str
Region = str

PoolTier = Literal["global", "regional", "local"]
"""A pool's level: that of the hub that leads it."""

Family = Literal["transport", "gossip", "failure_detector", "consensus", "routing", "balancer"]
Lane = Literal["datagram", "stream"]

FAMILIES: tuple[Family, ...] = ("transport", "gossip", "failure_detector", "consensus", "routing")
"""The families on which the members of a pool must agree. A balancer has no messages, so it is not among them."""

PLANE_OF: dict[Family, Plane] = {
    "gossip": "gossip",
    "failure_detector": "membership",
    "consensus": "consensus",
    "routing": "routing",
}
"""The plane whose port carries a family's messages. The transport itself has none."""

UPPER_POOL: dict[Tier, PoolTier] = {"global": "global", "regional": "global", "local": "regional", "cluster": "local"}
"""The pool a node of each tier joins through its parent (a global hub leads it itself)."""

LOWER_POOL: dict[Tier, PoolTier | None] = {"global": None, "regional": "regional", "local": "local", "cluster": None}
"""The pool a hub of each tier leads beside its upper one."""

PARENT_TIER: dict[Tier, Tier | None] = {"global": None, "regional": "global", "local": "regional", "cluster": "local"}
"""The tier a parent hub must have."""

ZONE = "zone"
"""The tag that names the availability zone of a node or an instance."""


def is_pool_id(text: str, tier: PoolTier) -> bool:
    """True if a pool of a tier may have this id. A node names a folder after each of its pools."""
    name = text.partition(":")[2]
    return text == pool_id(tier, name) and (tier == "global" or is_id(name))
