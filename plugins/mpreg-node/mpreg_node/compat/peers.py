"""Peers of earlier releases: how to recognize them, and the form in which they read an instance."""

from collections.abc import Iterable

from msgspec import structs

from mpreg_core.api.catalog import Instance
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.members import Member
from mpreg_core.limits import RECORD_NAMES_BYTES_MAX
from mpreg_node.kernel.bindings import NodeSettings
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import CORE_PROTOCOL, NodeState, has_protocol
from mpreg_node.wire.directory_rows import name_bytes

METADATA_PROTOCOL = 8
"""The version of `CORE_PROTOCOL` from which nodes know headers, tags and keys."""

BALANCERS_PROTOCOL = 9
"""The version from which they know balancers, priorities and reported load."""

REQUIRED_BALANCERS_PROTOCOL = 10
"""The version from which they obey `require_balancer`. Older ones ignore the whole policy."""

BINDINGS_PROTOCOL = 9
"""The version from which they know the bindings of queues, and the topics of jobs."""


def has_metadata(member: Member) -> bool:
    """False for a node that would drop the headers, the tags or the key of a call."""
    return has_protocol(member, METADATA_PROTOCOL)


def has_tables(member: Member) -> bool:
    """False for a node of a release without tables, which needs the legacy gossip records."""
    return any((each.family, each.strategy) == (CORE_PROTOCOL.family, CORE_PROTOCOL.strategy) for each in member.speaks)


def has_older(stack: PoolStack) -> bool:
    """True if a node of a release without tables is present in a pool."""
    return any(entry.member.status in ("alive", "suspect") and not has_tables(entry.member) for entry in stack.table)


def nodes_before(state: NodeState, protocol: int) -> list[str]:
    """Name the present nodes of the federation that speak an earlier protocol, as far as hubs' summaries tell."""
    members = {
        it.id for stack in state.lowest_first() for it in stack.table.present() if not has_protocol(it, protocol)
    }
    hubs = [it.hub for it in state.summaries().values() if it.is_present and it.protocol_min < protocol]
    return [*sorted(members), *(f"{it} or a node below it" for it in sorted(hubs) if it != state.id)]


def as_cluster(instance: Instance) -> Cluster:
    """An instance for a node of an older release."""
    return Cluster(
        id=instance.id,
        services=(instance.service,),
        endpoints=instance.endpoints,
        coordinates=instance.coordinates,
        capacity=instance.capacity,
        load=instance.load,
        hub=instance.hub,
        region=instance.region,
        status="degraded" if instance.status == "unknown" else instance.status,
        node="" if instance.kind == "application" else instance.node,
        tags=instance.tags,
    )


def hub_as_cluster(settings: NodeSettings, services: Iterable[str]) -> Cluster | None:
    """A global hub as one instance, with as many of its services as fit into a record. None if it has none."""
    names = sorted(services)
    fitting = tuple(names[: RECORD_NAMES_BYTES_MAX // max(map(name_bytes, names), default=1)])
    whole = Cluster(id=settings.id, services=fitting, hub=settings.id, region=settings.region, node=settings.id)
    return structs.replace(whole, coordinates=settings.coordinates) if fitting else None
