"""The rows of the service directory: what one node advertises of the instances behind it.

| key | row |
|---|---|
| `s<service>` | its instances, as one `InstanceGroup` for each region and zone |
| `w<service>` | the dimensions that requests need: names of tags, and `IDENTITY` for keys |
| `b<service>` | its breakdown: as `s`, with one group for each combination of values in these dimensions |
| `i<instance id>` | the instance's `Holder` |
| `m<key>` | empty: the row with this key was withdrawn by a node that moves to another hub |
| `#` | how many instances there are |
| `#<hub>` | the same of another region's hub, in what a regional hub advertises downwards |

Rows have what a load balancer needs, and change when that does. Endpoints are not in them.
Only a service whose requests use tags, keys or a split has the rows `w` and `b`.
Only a service whose balancer may read them, or whose instances report named numbers, has `load` and `tags`.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Annotated

from msgspec import Meta, Struct, msgpack, structs

from mpreg_client.wire.load import LoadName, LoadValue
from mpreg_client.wire.selectors import Tags
from mpreg_core.api.catalog import InstanceKind
from mpreg_core.limits import LOAD_NAMES_MAX, LOAD_VALUE_MAX
from mpreg_core.names import Name
from mpreg_node.wire.hub_summary import COUNT_MAX, Count

SERVICE, WANTED, BREAKDOWN, INSTANCE, MOVING, COUNT = "s", "w", "b", "i", "m", "#"

IDENTITY = ""
"""The dimension that tells instances apart, by values from `identity`. No tag has this name."""

type Dimensions = tuple[Name, ...]
type Labels = tuple[tuple[Name, str | None], ...]
"""A value for each of some dimensions, sorted. None stands for a tag that the instances lack."""


REASON_CHARACTERS_MAX = 160
CAPACITY_MAX = 1e24

type Capacity = Annotated[float, Meta(ge=0, le=CAPACITY_MAX)]
type MeanLoad = Annotated[
    tuple[tuple[LoadName, LoadValue, Annotated[int, Meta(ge=1, le=COUNT_MAX)]], ...], Meta(max_length=LOAD_NAMES_MAX)
]
"""Each name with its mean, and the number of instances that report it."""


class InstanceGroup(Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The instances of one service in one region and zone. Fields are only ever appended, with defaults.

    - `healthy`, `degraded`, `unhealthy`: how many have that status. `ejected` would be healthy, but their circuit
      breaker is open. `lost` are gone without a deregistration: with their process, their node or their hub.
    - `capacity`: that of all but the lost ones. `weight`: the part of it that can take requests now.
    - `sample`: the id of one instance, which `hub` holds. It stands for the group where details cannot be fetched.
    - `reason`: what is wrong with that one, if none is healthy.
    - `labels`: what its instances have in common, in a breakdown. A dimension that is missing is not known yet.
    - `load`, `tags`: what the healthy ones report, and the tags that all of those have.
    - `failed_node`: the node or hub whose failure is the `reason`.
    """

    region: Name
    healthy: Count = 1
    capacity: Capacity = 1.0
    weight: Capacity = 1.0
    sample: Name = ""
    hub: Name = ""
    zone: Name = ""
    degraded: Count = 0
    unhealthy: Count = 0
    ejected: Count = 0
    lost: Count = 0
    reason: Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)] = ""
    labels: Labels = ()
    unused: bool = False  # keeps the places of the later fields
    load: MeanLoad = ()
    tags: Tags = ()
    failed_node: Name = ""

    @property
    def live(self) -> int:
        """The number of instances that may get a request, if only as the last resort."""
        return self.healthy + self.degraded + self.ejected

    @property
    def instances(self) -> int:
        """The number of instances, without the lost ones."""
        return self.live + self.unhealthy

    def means(self) -> dict[str, float]:
        """Return its load by name."""
        return {name: mean for name, mean, _ in self.load}


class Holder(Struct, frozen=True, array_like=True, gc=False):
    """The node that hands requests to an instance."""

    node: Name
    kind: InstanceKind


type Groups = tuple[InstanceGroup, ...]

encode = msgpack.Encoder().encode
decode_groups = msgpack.Decoder(Groups).decode
decode_holder = msgpack.Decoder(Holder).decode
decode_dimensions = msgpack.Decoder(Dimensions).decode
decode_count = msgpack.Decoder(Count).decode


def encode_groups(groups: Iterable[InstanceGroup]) -> bytes:
    """Return the row of groups. One without `load`, `tags` and `failed_node` spends no bytes on them."""
    return encode([it if it.load or it.tags or it.failed_node else structs.astuple(it)[:-3] for it in groups])


def bare(group: InstanceGroup) -> InstanceGroup:
    """Return a group without `load` and `tags`. Only balancers read those."""
    return structs.replace(group, load=(), tags=())


def bare_row(key: str, row: bytes) -> bytes:
    """Return any row without the `load` and `tags` of its groups."""
    return encode_groups(map(bare, decode_groups(row))) if key.startswith((SERVICE, BREAKDOWN)) else row


def check_row(key: str, row: bytes) -> None:
    """Raises one of `topics.UNREADABLE`. Rows of a kind that a later release adds are kept unread."""
    if key.startswith((SERVICE, BREAKDOWN)):
        decode_groups(row)
    elif key.startswith(WANTED):
        decode_dimensions(row)
    elif key.startswith(INSTANCE):
        decode_holder(row)
    elif key.startswith(COUNT):
        decode_count(row)


def merged(groups: Iterable[InstanceGroup]) -> Groups:
    """One group for each region and zone, sorted by these."""
    by_locality: dict[tuple[str, str], list[InstanceGroup]] = {}
    for group in groups:
        by_locality.setdefault((group.region, group.zone), []).append(group)
    return tuple(parts[0] if len(parts) == 1 else total(parts) for _, parts in sorted(by_locality.items()))


def by_labels(groups: Iterable[InstanceGroup], combine: Callable[[Iterable[InstanceGroup]], Groups]) -> Groups:
    """Apply `merged` or `outline` to each set of groups with equal labels."""
    alike: dict[Labels, list[InstanceGroup]] = {}
    for group in groups:
        alike.setdefault(group.labels, []).append(group)
    return tuple(structs.replace(group, labels=labels) for labels, parts in alike.items() for group in combine(parts))


def identity(instance: str, node: str) -> str:
    """Return an instance's value in the dimension `IDENTITY`. Clients at several nodes may share a name."""
    return f"{instance}@{node}"


def anonymous(group: InstanceGroup) -> InstanceGroup:
    """Return a group whose identity is that of its region, so that it merges with the others there."""
    labels = tuple((name, group.region if name == IDENTITY else value) for name, value in group.labels)
    return structs.replace(group, labels=labels)


def total(groups: Iterable[InstanceGroup]) -> InstanceGroup:
    """The sum of groups. The region, the zone and the sample are those of the group with the best instance."""
    parts = list(groups)
    best = min(parts, key=lambda part: (not part.healthy, not part.live, not part.instances, part.sample, part.hub))
    healthy, degraded, unhealthy, ejected, lost = (
        min(COUNT_MAX, sum(counts))
        for counts in zip(*((p.healthy, p.degraded, p.unhealthy, p.ejected, p.lost) for p in parts), strict=True)
    )
    capacity = min(CAPACITY_MAX, sum(part.capacity for part in parts))
    weight = min(CAPACITY_MAX, sum(part.weight for part in parts))
    summed = InstanceGroup(
        best.region, healthy, capacity, weight, best.sample, best.hub, best.zone,
        degraded, unhealthy, ejected, lost, best.reason, failed_node=best.failed_node,
    )  # fmt: skip
    return _with_reports(summed, parts)


def _with_reports(group: InstanceGroup, parts: Sequence[InstanceGroup]) -> InstanceGroup:
    """Return a group with the mean load and the common tags of the healthy ones among its `parts`."""
    if not [it for it in parts if it.load or it.tags] or not (healthy := [it for it in parts if it.healthy]):
        return group
    sums: dict[str, float] = {}
    counts: dict[str, int] = {}
    for part in healthy:
        for name, mean, count in part.load:
            sums[name], counts[name] = sums.get(name, 0.0) + mean * count, counts.get(name, 0) + count
    names, bound = sorted(counts, key=lambda name: (-counts[name], name))[:LOAD_NAMES_MAX], float(LOAD_VALUE_MAX)
    load = tuple((it, max(-bound, min(sums[it] / counts[it], bound)), min(counts[it], COUNT_MAX)) for it in names)
    tags = tuple(tag for tag in healthy[0].tags if all(tag in it.tags for it in healthy))
    return structs.replace(group, load=load, tags=tags)


def down(
    group: InstanceGroup,
    reason: str,
    *,
    degraded: int = 0,
    unhealthy: int = 0,
    ejected: int = 0,
    lost: int = 0,
    failed_node: str = "",
) -> InstanceGroup:
    """A group in the same place, none of whose instances is healthy."""
    capacity = group.capacity if degraded or unhealthy or ejected else 0.0
    return InstanceGroup(
        group.region, 0, capacity, 0.0, group.sample, group.hub, group.zone,
        degraded, unhealthy, ejected, lost, reason[:REASON_CHARACTERS_MAX], group.labels,
        failed_node=failed_node,
    )  # fmt: skip


def outline(groups: Iterable[InstanceGroup]) -> Groups:
    """For each region only the best status that an instance has there. It changes far less often than the counts."""
    regions: dict[str, InstanceGroup] = {}
    parts: dict[str, list[InstanceGroup]] = {}
    for group in groups:
        parts.setdefault(group.region, []).append(group)
        if group.healthy:
            regions[group.region] = InstanceGroup(group.region)
        elif group.degraded and not regions.get(group.region, group).healthy:
            regions[group.region] = down(InstanceGroup(group.region), "", degraded=1)
        elif group.ejected:
            regions.setdefault(group.region, down(InstanceGroup(group.region), "", ejected=1))
    return tuple(_with_reports(regions[region], parts[region]) for region in sorted(regions))


def unavailable(groups: Iterable[InstanceGroup]) -> str:
    """Why no instance of a service takes a request, for people. Empty if one may, or if there is none."""
    parts = sorted(groups, key=lambda group: (not group.instances, group.sample))
    if not parts or any(group.live for group in parts):
        return ""
    count = sum(group.instances for group in parts) or max(group.lost for group in parts)
    reasons = dict.fromkeys(f"{group.sample or group.region}: {group.reason}" for group in parts[:3])
    subject = "its only instance is" if count == 1 else f"its {count} instances are"
    return f"{subject} unhealthy: {'; '.join(reasons)}"


def name_bytes(service: str) -> int:
    """Return the encoded size of a service name in a node's record."""
    return len(service.encode(errors="replace")) + 3
