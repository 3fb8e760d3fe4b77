"""Service summaries, which releases without tables gossip: how they become rows, and rows become one.

A hub publishes a summary only while such a node is in its pool. A summary has a bounded size, and may lack services.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, takewhile
from typing import Protocol

import msgspec
from msgspec import structs

from mpreg_core import limits
from mpreg_core.api.clusters import ClusterStatus
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, Region
from mpreg_core.limits import CLUSTER_CAPACITY_MAX, ITEM_BYTES_MAX, NAME_CHARACTERS_MAX
from mpreg_node.compat.peers import has_older, has_tables
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.bloom import Bloom
from mpreg_node.wire.directory_rows import (
    COUNT,
    INSTANCE,
    SERVICE,
    Holder,
    InstanceGroup,
    decode_count,
    decode_groups,
    decode_holder,
    down,
    encode,
    total,
)
from mpreg_node.wire.hub_summary import NAMES_BYTES, Best, HubSummary, ServiceLine, ServiceSummary

SUMMARY_BYTES_MAX = ITEM_BYTES_MAX // 2
"""Size bound of a service summary. It is embedded in the hub's summary, whose ids need the other half of an item."""

NUMBERS_BYTES = 128
"""Upper bound on the encoded size of a summary's numbers and framing."""


class Directory(Protocol):
    """The part of `features/registry/directory.py` that summaries are made from, and written to."""

    version: int

    def keys(self) -> Iterable[str]: ...

    def upward(self, keys: Iterable[str]) -> Iterable[tuple[str, bytes | None]]: ...

    def rows_of(self, stack: PoolStack, member: Member) -> Mapping[str, bytes]: ...

    def derive(self, stack: PoolStack, node: NodeId, rows: Mapping[str, bytes]) -> None: ...


class LegacySummaries:
    """Implements `hierarchy.Services`. A pool without an older node gets summaries without services.

    `_made` has the summaries of the directory's `_version`, because a hub asks for them each second.
    """

    def __init__(self, state: NodeState, directory: Directory) -> None:
        self._state = state
        self._directory = directory
        self._version = -1
        self._made: dict[NodeId, ServiceSummary] = {}

    def on_summary(self, stack: PoolStack, hub: HubSummary) -> None:
        if stack.table.get(hub.hub) is not None and hub.tier != "global":
            self._directory.derive(stack, hub.hub, rows_of(hub))

    def own(self, hubs: Sequence[HubSummary]) -> ServiceSummary:
        """The filters of older hubs below go up in any case: rows cannot stand for the services in them."""
        state, upper = self._state, self._state.upper_stack()
        names = [hub.services.names for hub in hubs if hub.services is not None and hub.services.names]
        if upper is None or not has_older(upper):
            return summary_of({}, hub=state.id, region=state.settings.region, names=names)
        if names or state.id not in self._current():
            rows = {key: row for key, row in self._directory.upward(self._directory.keys()) if row is not None}
            self._made[state.id] = summary_of(rows, hub=state.id, region=state.settings.region, names=names)
        return self._made[state.id]

    def relayed(self, lower: PoolStack, upper: PoolStack, hub: HubSummary) -> HubSummary:
        """An older local hub must know the other regions' services, because it applies failover policies."""
        member = upper.table.member(hub.hub)
        if hub.services is None:
            return hub
        if lower.tier != "regional" or member is None or not has_older(lower):
            return structs.replace(hub, services=summary_of({}, hub=hub.hub, region=hub.region))
        if not has_tables(member):
            return hub
        if hub.hub not in self._current():
            self._made[hub.hub] = summary_of(self._directory.rows_of(upper, member), hub=hub.hub, region=hub.region)
        return structs.replace(hub, services=self._made[hub.hub])

    def _current(self) -> dict[NodeId, ServiceSummary]:
        if self._version != self._directory.version:
            self._version, self._made = self._directory.version, {}
        return self._made


def rows_of(hub: HubSummary) -> dict[str, bytes]:
    """The rows that the hub of an older release would advertise."""
    summary = hub.services
    if summary is None:
        return {}
    rows = {SERVICE + name: encode(_groups(line, summary.region, hub.zone)) for name, line in summary.services.items()}
    nodes = {hub.hub, *hub.ids, *hub.failed}
    for name in summary.ids:
        rows[INSTANCE + name] = encode(Holder(hub.hub, "node" if name in nodes else "application"))
    if summary.clusters:
        rows[COUNT] = encode(summary.clusters)
    return {key: row for key, row in rows.items() if _is_readable(key, row)}


def _is_readable(key: str, row: bytes) -> bool:
    """A summary does not bound the length of its names."""
    try:
        return len(key) <= NAME_CHARACTERS_MAX and (not key.startswith(SERVICE) or bool(decode_groups(row)))
    except msgspec.ValidationError:
        return False


def _groups(line: ServiceLine, region: Region, zone: str) -> tuple[InstanceGroup, ...]:
    """A line has counts for all its regions together. Each further region is taken to have one instance."""
    first, *others = (line.first(region), *line.elsewhere)
    healthy = max(1, line.healthy - len(others))
    capacity = max(line.capacity, 1.0) / max(line.clusters, 1)
    groups = []
    for best, count in ((first, healthy), *((best, 1) for best in others)):
        group = InstanceGroup(best.region, count, capacity * count, capacity * count, best.cluster, best.hub, zone)
        is_healthy = best.status == "healthy"
        groups.append(
            group if is_healthy else down(group, f"it is {best.status}", failed_node="", **{best.status: count})
        )
    return tuple(groups)


def summary_of(
    rows: Mapping[str, bytes], *, hub: NodeId, region: Region, names: Sequence[bytes] = ()
) -> ServiceSummary:
    """Convert a hub's rows to a summary for older releases. `names` are the filters of truncated summaries below it."""
    lines = {key[1:]: _line(decode_groups(row), region) for key, row in rows.items() if key.startswith(SERVICE)}
    ids = (key[1:] for key, row in rows.items() if key.startswith(INSTANCE) and decode_holder(row).kind != "client")
    summary = ServiceSummary(
        hub=hub,
        region=region,
        clusters=decode_count(rows[COUNT]) if COUNT in rows else 0,
        services={name: line for name, line in lines.items() if line is not None},
        ids=tuple(sorted(ids)),
        cut=bool(names),
    )
    return _bounded(summary, names)


def _line(groups: Iterable[InstanceGroup], region: Region) -> ServiceLine | None:
    regions: dict[Region, list[InstanceGroup]] = {}
    for group in groups:
        if group.instances:
            regions.setdefault(group.region, []).append(group)
    totals = sorted(map(total, regions.values()), key=lambda it: (not it.healthy, not it.live, it.region))
    if not totals:
        return None
    whole = total(totals)
    first, *others = (
        Best(it.region, it.sample, it.hub, _status(it), 0.0)
        for it in [totals[0], *(it for it in totals[1:] if it.live)][: limits.SUMMARY_REGIONS_MAX]
    )
    named = tuple(best.region for best in (first, *others))
    return ServiceLine(
        clusters=whole.instances,
        healthy=whole.healthy,
        capacity=min(whole.capacity, CLUSTER_CAPACITY_MAX),
        load=0.0,
        best=first.cluster,
        hub=first.hub,
        status=first.status,
        best_load=0.0,
        regions=() if named == (region,) else named,
        elsewhere=tuple(others),
    )


def _status(group: InstanceGroup) -> ClusterStatus:
    return "healthy" if group.healthy else "degraded" if group.live else "unhealthy"


def _bounded(summary: ServiceSummary, names: Sequence[bytes]) -> ServiceSummary:
    """Cut to the limits: services from those with the fewest healthy instances, ids from the end; services go first.

    `names` are those of summaries that were cut before.
    """
    room = SUMMARY_BYTES_MAX - NAMES_BYTES - NUMBERS_BYTES - len(summary.hub) - len(summary.region)
    kept: dict[str, ServiceLine] = {}
    for service in sorted(summary.services, key=lambda name: (-summary.services[name].healthy, name)):
        line = summary.services[service]
        room -= len(msgspec.msgpack.encode((service, line)))
        if room < 0 or len(kept) == limits.SUMMARY_SERVICES_MAX:
            break
        kept[service] = line
    fitting = takewhile(lambda filled: filled <= room, accumulate(len(each) + 3 for each in summary.ids))
    ids = summary.ids[: min(limits.SUMMARY_IDS_MAX, sum(1 for _ in fitting))]
    cut = summary.cut or len(ids) < len(summary.ids) or len(kept) < len(summary.services)
    all_names = b""
    if names or len(kept) < len(summary.services):
        bloom = Bloom(NAMES_BYTES)
        for name in summary.services:
            bloom.add(name)
        for other in names:
            bloom.merge(other)
        all_names = bloom.content()
    return structs.replace(summary, services=kept, ids=ids, cut=cut, names=all_names)
