"""Hub summaries: a node knows the rest of the federation by one bounded record per hub, not by member records.

A hub publishes its summary into the pool above it. The hub that leads a pool relays the summaries of the pool above
into its own, without the ids, so that every node knows the other hubs.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Annotated, Any

from msgspec import Meta, Struct, msgpack, structs

from mpreg_core import limits
from mpreg_core.api.clusters import Coordinates
from mpreg_core.api.members import Status
from mpreg_core.contracts.members import GRAVITY, Address, Member, incarnation_limit
from mpreg_core.frames.numbers import Natural
from mpreg_core.ids import ZONE, NodeId, Region, Tier
from mpreg_core.limits import TAG_BYTES_MAX
from mpreg_core.names import is_id

CORE_PROTOCOL_NAME = "mpreg.core"

COUNT_MAX = 1 << 40
"""More instances than there can be. The sum of many such counts still fits into a message."""

type Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]


WORD_MAX = 1 << 31
"""The highest `word` of a summary."""


class HubSummary(Struct, frozen=True, array_like=True, kw_only=True):
    """A hub and the nodes below it.

    `ids` are the present nodes. `failed` are those that failed there, and neither left nor recovered. A relayed summary
    has neither. Versions are ordered by `incarnation`, `sequence`, `word`, and then status precedence. `word` counts
    how often the relaying hub has revised this version. `protocol_min` is the lowest version of the core protocol among
    the hub and the present nodes below it.

    `services` is None in a summary that was made from a member record, and so has no counts. Otherwise it is
    `no_services`.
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
    services: tuple[Any, ...] | None = None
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
    def has_counts(self) -> bool:
        """True if the hub itself has written this summary, and so `children` and `capacity` are known."""
        return self.services is not None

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
        """Return the summary without the nodes below the hub."""
        return structs.replace(self, ids=(), failed=(), services=None)

    def relayed(self) -> HubSummary:
        """Return the summary for the pool below: without ids, and without a suspicion, which is not worth a message."""
        status: Status = "alive" if self.is_present else self.status
        return structs.replace(self, ids=(), failed=(), status=status)


def no_services(hub: NodeId, region: Region) -> tuple[Any, ...]:
    """Return an empty list of services, in the form that 0.5.0 requires. Services travel in the directory's tables."""
    return hub, region, 0, 0, 0, {}, [], False, b""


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
