"""What nodes say to each other through the tunnel."""

from msgspec import Struct

from mpreg_core.contracts.members import Address
from mpreg_core.ids import NodeId, Tier
from mpreg_node.security.record import SecurityRecord


class Sync(Struct, frozen=True, tag=1):
    """Anti-entropy: both ends merge the other's record. The response is the receiver's record, if it differs."""

    record: SecurityRecord


class Follow(Struct, frozen=True, tag=2):
    """A command's change. The receiver merges the record, and removes the node `removes` from its pools."""

    record: SecurityRecord
    removes: NodeId = ""


class Renew(Struct, frozen=True, tag=3):
    """Asks to renew the certificate of the handshake. The response is the new chain, as PEM."""


type Call = Sync | Follow | Renew


class KnownNode(Struct, frozen=True, array_like=True):
    """A node as a hub knows it.

    Of a node below an unreachable hub, only the id is known. Its `region` is empty.
    """

    id: NodeId
    tier: Tier
    region: str
    address: Address
    stands_by_for: NodeId = ""
    is_present: bool = False
    started_ms: int = 0


class Followed(Struct, frozen=True):
    """The response to `Follow`.

    `problem` says why the record is not in force, or not stored. `digests` are those of the settings in force.
    `is_durable`: the node has a data directory. `nodes` are the members of a hub's pools.
    """

    problem: str
    digests: dict[str, int]
    is_durable: bool
    nodes: list[KnownNode]
