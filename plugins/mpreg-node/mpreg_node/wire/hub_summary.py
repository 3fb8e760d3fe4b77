"""Hub summaries: a node knows the rest of the federation by one bounded record per hub, not by member records.

A hub publishes its summary into the pool above it. The hub that leads a pool relays the summaries of the pool above
into its own, without the ids, so that every node knows the other hubs. Services are in a summary only for nodes of an
older release (`compat/service_summaries.py`).
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Annotated, TypeAlias

from msgspec import Meta, Struct, msgpack, structs

from mpreg_core import limits
from mpreg_core.api.clusters import ClusterStatus, Coordinates
from mpreg_core.api.members import Status
from mpreg_core.contracts.members import GRAVITY, Address, Member, incarnation_limit
from mpreg_core.frames.numbers import Load, Natural
from mpreg_core.ids import ZONE, ClusterId, NodeId, Region, Tier
from mpreg_core.limits import CLUSTER_CAPACITY_MAX, TAG_BYTES_MAX
from mpreg_core.names import is_id
from mpreg_node.wire.bloom import Bloom

CORE_PROTOCOL_NAME = "mpreg.core"

NAMES_BYTES = 16_384
"""Size of the Bloom filter. With 10,000 services, its false positive rate is 1 in 200."""

COUNT_MAX = 1 << 40
"""More instances than there can be. The sum of many such counts still fits into a message."""

Count: TypeAlias = Annotated[int, Meta(ge=0, le=COUNT_MAX)]


class Best(Struct, frozen=True, array_like=True):
    """The instance to try first in a region, and the hub that it is registered with."""

    region: Region
    cluster: ClusterId
    hub: NodeId
    status: ClusterStatus
    load: Load
    place: Coordinates | None = None


class ServiceLine(Struct, frozen=True, array_like=True):
    """One service below a hub.

    `healthy` of `clusters` are healthy; `capacity` is the sum of those that take requests (healthy or degraded),
    `load` their mean weighted by capacity. `best` is the instance to try first, with its own status, load and place;
    `hub` the one it is registered with. `regions` are those of the instances that take requests, the best one's first;
    empty if all are in the region of the summary. A node that lost its hub may be below a hub of another region.
    `elsewhere` has the best instance of each region but the first.
    """

    clusters: Count
    healthy: Count
    capacity: Annotated[float, Meta(ge=0, le=CLUSTER_CAPACITY_MAX * limits.SUMMARY_IDS_MAX**2)]
    load: Load
    best: ClusterId
    hub: NodeId
    status: ClusterStatus
    best_load: Load
    place: Coordinates | None = None
    regions: Annotated[tuple[Region, ...], Meta(max_length=limits.SUMMARY_REGIONS_MAX)] = ()
    elsewhere: Annotated[tuple[Best, ...], Meta(max_length=limits.SUMMARY_REGIONS_MAX)] = ()

    def first(self, region: Region) -> Best:
        """The best instance of all; `region` is the summary's."""
        where = self.regions[0] if self.regions else region
        return Best(where, self.best, self.hub, self.status, self.best_load, self.place)


class ServiceSummary(Struct, frozen=True, array_like=True, kw_only=True):
    """The services and instances below a hub. Fields are only ever appended, with defaults.

    `services` are the lines by name, and `ids` are the ids of the instances, sorted. If there are too many, some are
    missing, and `cut` is true: ask other hubs for them. `clusters` counts all. If services are missing, `names` is a
    `Bloom` of all names. It says which hub to ask.
    """

    hub: NodeId
    region: Region
    unused_1: Count = 0  # two places on the wire that once had the version
    unused_2: Count = 0
    clusters: Count
    services: Annotated[dict[str, ServiceLine], Meta(max_length=limits.SUMMARY_SERVICES_MAX)]
    ids: Annotated[tuple[ClusterId, ...], Meta(max_length=limits.SUMMARY_IDS_MAX)] = ()
    cut: bool = False
    names: bytes = b""

    def may_have(self, service: str) -> bool:
        """True if the service may be below this hub. If it has a line, it is there."""
        return service in self.services or (bool(self.names) and service in Bloom(NAMES_BYTES, self.names))


WORD_MAX = 1 << 31
"""The highest `word` of a summary."""


class HubSummary(Struct, frozen=True, array_like=True, kw_only=True):
    """A hub and the nodes below it.

    `ids` are the present nodes. `failed` are those that failed there, and neither left nor recovered. A relayed summary
    has neither. Versions are ordered by `incarnation`, `sequence`, `word`, and then status precedence. `word` counts
    how often the relaying hub has revised this version. `protocol_min` is the lowest version of the core protocol among
    the hub and the present nodes below it. It is 0 if a hub before 0.5 has written or relayed the summary.
    """

    hub: NodeId
    tier: Tier
    region: Region
    address: Address
    incarnation: Natural
    sequence: Natural
    coordinates: Coordinates | None = None
    status: Status = "alive"
    draining: bool = False
    children: Natural = 0
    capacity: Natural = 0  # children it takes, 0 = not said
    ids: tuple[str, ...] = ()
    services: ServiceSummary | None = None
    zone: str = ""
    word: Annotated[int, Meta(ge=0, le=WORD_MAX)] = 0
    parent: NodeId | None = None  # the hub it is attached to
    failed: tuple[str, ...] = ()
    protocol_min: Natural = 0

    @property
    def is_usable(self) -> bool:
        """True if the hub is known to run, and to go on doing so."""
        return self.status == "alive" and not self.draining

    @property
    def is_present(self) -> bool:
        """True unless the hub failed or left: a suspect hub may still refute."""
        return self.status in ("alive", "suspect")

    @property
    def load(self) -> float:
        """Children against capacity, 0 to 1."""
        return min(1.0, self.children / self.capacity) if self.capacity else 0.0

    @property
    def version(self) -> tuple[int, int, int, int]:
        """Of two summaries of one hub the higher is the newer."""
        return self.incarnation, self.sequence, self.word, GRAVITY[self.status]

    def is_same(self, other: HubSummary) -> bool:
        """True if the two differ in nothing but their versions."""
        return self == structs.replace(other, incarnation=self.incarnation, sequence=self.sequence, word=self.word)

    def is_credible(self, wall_ms: int) -> bool:
        """True if a summary from the network has valid names, a valid address and a possible version."""
        return (
            self.incarnation <= incarnation_limit(wall_ms)
            and is_id(self.hub)
            and is_id(self.region)
            and self.tier != "cluster"
            and 0 < len(self.address.host) <= 255
            and 0 < self.address.membership <= 65_535
            and len(self.zone) <= TAG_BYTES_MAX
            and (self.parent is None or is_id(self.parent))
        )

    def seen_as(self, member: Member | None) -> HubSummary:
        """Return the summary corrected by the hub's member record. A dead hub cannot withdraw its own summary."""
        if member is None:
            return self
        if member.incarnation < self.incarnation:  # the summary is newer in all but the status
            return structs.replace(self, status=member.status)
        return structs.replace(self, status=member.status, draining=member.draining, address=member.address)

    def bare(self) -> HubSummary:
        """Return the summary without the nodes and services below the hub."""
        return structs.replace(self, ids=(), failed=(), services=None)

    def relayed(self) -> HubSummary:
        """Return the summary for the pool below: without ids, and without a suspicion, which is not worth a message."""
        services = structs.replace(self.services, ids=()) if self.services is not None else None
        status: Status = "alive" if self.is_present else self.status
        return structs.replace(self, ids=(), failed=(), services=services, status=status)


def listed_nodes(ids: Sequence[NodeId]) -> tuple[NodeId, ...]:
    """The first ids, as many as a summary has room for."""
    sizes = list(accumulate(len(node) + 2 for node in ids))
    return tuple(ids[: bisect_right(sizes, limits.SUMMARY_NODES_BYTES_MAX)])


def nodes_below(hubs: Iterable[HubSummary]) -> tuple[set[NodeId], set[NodeId]]:
    """The nodes below hubs: those that are present, and those that failed. A hub that failed took its nodes along.

    A node that failed below one hub and is present below another has moved.
    """
    present: set[NodeId] = set()
    failed: set[NodeId] = set()
    for hub in hubs:
        (present if hub.is_present else failed).update(hub.ids)
        failed.update(hub.failed)
    return present, failed - present


decode_summary = msgpack.Decoder(HubSummary).decode


def protocol_of(member: Member) -> int:
    """Return the version of the core protocol that a member speaks, or 0."""
    return max((it.wire_max for it in member.speaks if it.strategy == CORE_PROTOCOL_NAME), default=0)


def bare_member(member: Member) -> HubSummary:
    """Build a bare summary from a hub's member record."""
    return HubSummary(
        hub=member.id,
        tier=member.tier,
        region=member.region,
        address=member.address,
        incarnation=member.incarnation,
        sequence=0,
        coordinates=member.coordinates,
        status=member.status,
        draining=member.draining,
        zone=member.tags.get(ZONE, ""),
        parent=member.parent,
        protocol_min=protocol_of(member),
    )
