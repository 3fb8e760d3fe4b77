"""The traffic of the whole federation. All figures of a response are sums of the same calls, so they agree."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated
from weakref import WeakKeyDictionary

from msgspec import Meta, Struct, structs

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import SHOWS_SERVICES
from mpreg_admin_http.messages import Input, Nothing
from mpreg_core import Instance, NotFoundError, UnavailableError
from mpreg_core.api.catalog import traffic_of
from mpreg_node.builtin.operations.calls import CallCollector, CallGroup, FederationCalls, Point
from mpreg_node.kernel.call_counts import STEP_S, STEPS

ROWS_MAX = 1_000
"""Entries of each list in a `bounded` response."""


class TrafficQuery(Input, frozen=True):
    """The calls that ended in the last `window` seconds, of one `service` or of all.

    The dashboard sets `bounded`. The node then limits what it fetches for all such readers, and cuts long lists.
    """

    service: Annotated[str, Meta(max_length=256)] = ""
    window: Annotated[int, Meta(ge=STEP_S, le=STEP_S * STEPS, multiple_of=STEP_S)] = 60
    bounded: bool = False


class Figures(Struct, frozen=True):
    """Numbers of calls, and their latency at the caller's node. `remote` ones were served in another region."""

    requests: int
    errors: int
    remote: int
    p50_ms: float | None
    p99_ms: float | None


class RegionFlow(Struct, frozen=True):
    """The calls from the region `source` that the region `target` served. It is empty if no instance answered."""

    source: str
    target: str
    requests: int


class NamedFigures(Struct, frozen=True):
    """The calls of a caller or an instance at `node`. A node's own program calls without a `name`."""

    name: str
    node: str
    region: str
    figures: Figures


class ErrorSource(Struct, frozen=True):
    """The calls that ended with the error `code` at `node`. `instance` is empty if none answered."""

    code: str
    node: str
    instance: str
    requests: int


class TrafficStep(Struct, frozen=True):
    """The step that ended `at` a time. `running` and `waiting` are means of samples. `limit` is null without one."""

    at: float
    requests: int
    errors: int
    p50_ms: float | None
    p99_ms: float | None
    running: float
    waiting: float
    limit: int | None


class FederationTraffic(Struct):
    """The calls of the `window` seconds before `end`. Each counts once, when it ends, with what its caller got.

    Calls are missing if they began at a node that is `unreachable`, or at one of the `unlisted`.
    `unanswered` is the part of the `total` that no instance answered.
    Only a query for one service fills the fields from `instances` on. `versions` is by the tag `version`, and
    `history` has five minutes in steps of `step` seconds. `balancers` are those that its callers' nodes use.
    A `bounded` response may be `delayed`: it is then an earlier one, or has no calls and the `end` 0. It has `omitted`
    the entries with the fewest errors and calls from long lists. The `total` still counts them.
    """

    end: float
    window: int
    step: int
    unreachable: list[str]
    unlisted: int
    total: Figures
    unanswered: Figures
    services: dict[str, Figures]
    flows: list[RegionFlow]
    instances: list[NamedFigures] = []
    versions: dict[str, Figures] = {}
    callers: list[NamedFigures] = []
    errors: list[ErrorSource] = []
    history: list[TrafficStep] = []
    balancers: list[str] = []
    delayed: bool = False
    omitted: int = 0


async def federation_traffic(call: Call[TrafficQuery, Nothing]) -> FederationTraffic:
    service, sees_all = call.query.service, call.access.has_role("viewer")
    if service and not sees_all:
        call.access.require("discover", service)
    collector: CallCollector = call.node.feature("operations").calls
    if not call.query.bounded:
        return await _summed_up(call, await collector.collect(service, call.query.window))
    found, is_delayed = await collector.collect_within_budget(service, call.query.window)
    summaries = call.backend.traffic_summaries if sees_all else WeakKeyDictionary()
    if found not in summaries:
        summaries[found] = _cut(await _summed_up(call, found))
    answer: FederationTraffic = structs.replace(summaries[found], delayed=is_delayed)
    return answer


def _cut(whole: FederationTraffic) -> FederationTraffic:
    """Keep `ROWS_MAX` entries of each list. The lists are sorted by their calls, and errors come before that."""

    def of_names(named: dict[str, Figures]) -> dict[str, Figures]:
        kept = {*sorted(named, key=lambda name: -named[name].errors)[:ROWS_MAX]}
        return {name: figures for name, figures in named.items() if name in kept}

    def of_nodes(named: list[NamedFigures]) -> list[NamedFigures]:
        return sorted(named, key=lambda it: -it.figures.errors)[:ROWS_MAX] if len(named) > ROWS_MAX else named

    lists = whole.services, whole.versions, whole.instances, whole.callers, whole.errors, whole.flows
    return structs.replace(
        whole,
        services=of_names(whole.services),
        versions=of_names(whole.versions),
        instances=of_nodes(whole.instances),
        callers=of_nodes(whole.callers),
        errors=whole.errors[:ROWS_MAX],
        flows=whole.flows[:ROWS_MAX],
        omitted=sum(max(0, len(it) - ROWS_MAX) for it in lists),
    )


async def _summed_up(call: Call[TrafficQuery, Nothing], found: FederationCalls) -> FederationTraffic:
    service, sees_all = call.query.service, call.access.has_role("viewer")
    groups = [it for node in found.nodes for it in node.groups if sees_all or call.access.may("discover", it.service)]
    regions = defaultdict(str, found.regions)
    located = [it for it in groups if regions[it.node] or not it.instance]  # the others would look unanswered
    flows = _by(located, lambda it: (regions[it.origin], it.instance and regions[it.node]))
    answer = FederationTraffic(
        end=found.end,
        window=call.query.window,
        step=STEP_S,
        unreachable=found.unreachable,
        unlisted=found.unlisted,
        total=_figures(groups, regions),
        unanswered=_figures([it for it in groups if not it.instance], regions),
        services={name: _figures(each, regions) for name, each in _by(groups, lambda it: it.service)},
        flows=[RegionFlow(*key, _count(each)) for key, each in flows],
    )
    if service:
        if not (sees_all or call.access.may("serve", service)):  # the other callers may be of other teams
            groups = [structs.replace(it, caller="") for it in groups]
        _add_details(answer, groups, regions, await _instances(call))
        answer.balancers = sorted({it.balancer for it in found.nodes if it.groups and it.balancer})
        steps = zip(*(it.history for it in found.nodes if len(it.history) == STEPS), strict=True)
        answer.history = [_step(found.end + ago * STEP_S, points) for ago, points in enumerate(steps, 1 - STEPS)]
    return answer


async def _instances(call: Call[TrafficQuery, Nothing]) -> list[Instance]:
    try:
        return [it for each in (await call.visible.catalog(call.query.service)).services for it in each.instances]
    except NotFoundError, UnavailableError:  # it may have callers nevertheless
        return []


def _add_details(
    answer: FederationTraffic, groups: Sequence[CallGroup], regions: dict[str, str], instances: Sequence[Instance]
) -> None:
    def named(parts: Iterable[tuple[tuple[str, str], list[CallGroup]]]) -> list[NamedFigures]:
        return [NamedFigures(name, node, regions[node], _figures(each, regions)) for (name, node), each in parts]

    ids = {(it.node, endpoint): it.id for it in instances for endpoint in it.endpoints}  # a gateway knows no ids
    versions = {(it.node, it.id): it.tags.get("version", "") for it in instances}
    groups = [structs.replace(it, instance=ids.get((it.node, it.instance), it.instance)) for it in groups]
    served = [it for it in groups if it.instance]
    by_version = _by(served, lambda it: versions.get((it.node, it.instance), ""))
    by_error = _by((it for it in groups if it.code), lambda it: (it.code, it.node, it.instance))
    answer.instances = named(_by(served, lambda it: (it.instance, it.node)))
    answer.callers = named(_by(groups, lambda it: (it.caller, it.origin)))
    answer.versions = {version: _figures(each, regions) for version, each in by_version}
    answer.errors = [ErrorSource(*key, _count(each)) for key, each in by_error]


def _by[K](groups: Iterable[CallGroup], key: Callable[[CallGroup], K]) -> list[tuple[K, list[CallGroup]]]:
    """Partition the groups. The part with the most calls comes first."""
    parts = defaultdict(list)
    for it in groups:
        parts[key(it)].append(it)
    return sorted(parts.items(), key=lambda part: -_count(part[1]))


def _count(groups: Iterable[CallGroup | Point]) -> int:
    return sum(count for it in groups for _, count in it.latencies)


def _percentiles(groups: Iterable[CallGroup | Point]) -> tuple[float | None, float | None]:
    traffic = traffic_of(0, 0, (bucket for it in groups for bucket in it.latencies))
    return traffic.p50_ms, traffic.p99_ms


def _figures(groups: Sequence[CallGroup], regions: dict[str, str]) -> Figures:
    remote = (it for it in groups if it.instance and len({regions[it.origin], regions[it.node]} - {""}) == 2)
    return Figures(_count(groups), _count(it for it in groups if it.code), _count(remote), *_percentiles(groups))


def _step(at: float, points: Sequence[Point]) -> TrafficStep:
    limits = [it.load.limit for it in points]
    return TrafficStep(
        at,
        _count(points),
        sum(it.errors for it in points),
        *_percentiles(points),
        running=round(sum(it.load.running for it in points), 1),
        waiting=round(sum(it.load.waiting for it in points), 1),
        limit=None if None in limits else sum(filter(None, limits)) or None,
    )


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/federation/traffic", role="viewer", handler=federation_traffic, query=TrafficQuery,
        body=Nothing, response=FederationTraffic, rule=SHOWS_SERVICES,
        summary="The recent calls of all nodes, by service, region, instance, caller and error.",
    ),
)  # fmt: skip
