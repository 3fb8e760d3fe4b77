"""`mpreg services`: the catalog of the whole federation."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common import completion
from mpreg_cli.common.http import Answer, NodeHttp, Refused, segment
from mpreg_cli.common.options import API_URL, ApiOption, InstanceStatus, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, cell, millis, stack
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.exits import NO, say
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean
from mpreg_cli.services.service_versions import read_split, versions_of

if TYPE_CHECKING:
    from rich.console import RenderableType

TAGS_CHARACTERS_MAX = 160
TRAFFIC = ("REQ/S", "ERR/S", "P50", "P99")
LIMITS = ("LIMIT", "ACTIVE", "WAITING", "QUEUE TIME")
OVERLOAD = ("REFUSED/S", "MOVED/S", "LEFT REGION")


@watchable
def command(
    name: Annotated[
        str | None,
        typer.Argument(
            metavar="NAME",
            help="A service name or instance id. Default: list all services.",
            show_default=False,
            autocompletion=completion.services,
        ),
    ] = None,
    tags: Annotated[
        list[str] | None,
        typer.Option("--tag", metavar="NAME[=VALUE]", help="Only instances with this tag.", show_default=False),
    ] = None,
    region: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="Only instances in this region.", show_default=False, autocompletion=completion.regions
        ),
    ] = None,
    status: Annotated[
        InstanceStatus | None, typer.Option(help="Only instances with this status.", show_default=False)
    ] = None,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List the services of the federation, or the instances of one. Exit code 1: NAME is unknown or unhealthy.

    Example: mpreg services payments --region eu --status healthy
    """
    asked, filters = Asked(api, token, output, watch), {"tag": tags, "region": region, "status": status}
    if name:
        answer = show(Reader(name, filters), draw_instances, asked)
    else:
        answer = show(lambda node: read_all(node, **filters), draw_services, asked)
    if answer["unreachable"]:
        say(f"mpreg: {clean(', '.join(answer['unreachable']))} did not respond, so instances may be missing")
    if name and not answer["instances"]:
        say(f"mpreg: no instance of {clean(name)!r} matches the filters")
        raise SystemExit(NO)
    if name and answer["status"] in ("unhealthy", "unknown"):
        say(f"mpreg: {clean(name)!r} has no healthy instance")
        raise SystemExit(NO)


def read_all(node: NodeHttp, **filters: Answer) -> Answer:
    """All pages of `/api/services`, as one."""
    whole = node.get("/api/services", **filters)
    while whole["next"]:
        page = node.get("/api/services", after=whole["next"], **filters)
        unreachable = sorted({*whole["unreachable"], *page["unreachable"]})
        whole = page | {"services": whole["services"] + page["services"], "unreachable": unreachable}
    return whole


class Reader:
    """Reads one service. If it was there and is gone, a watch goes on with no instances."""

    def __init__(self, name: str, filters: dict[str, Answer]) -> None:
        self._name, self._filters = name, filters
        self._was_found = False

    def __call__(self, node: NodeHttp) -> Answer:
        """The answer of `/api/services/{name}`, with `versions` if there are any to compare."""
        try:
            answer = self._read(node)
        except Refused as error:
            if not (self._was_found and str(error).startswith("not_found")):
                raise
            return {"name": self._name, "status": "unknown", "available": 0, "total": 0, "instances": []}
        self._was_found = True
        instances = [it for it in answer["instances"] if it["service"] == self._name]
        versions = versions_of(instances, read_split(node, self._name)) if any(it["tags"] for it in instances) else []
        return answer | {"versions": versions} if versions else answer

    def _read(self, node: NodeHttp) -> Answer:
        if self._name.rpartition("/")[2] != "watch":
            return node.get(f"/api/services/{segment(self._name)}", **self._filters)
        page = node.get("/api/services", name=self._name, **self._filters)  # its path would be that of a stream
        return page["services"][0] | {"unreachable": page["unreachable"]}


def draw_services(answer: Answer) -> RenderableType:
    """A row per service, and a second table of those that have reached a limit."""
    rows = Rows(
        ("SERVICE", "STATUS", "AVAILABLE", "REGIONS", *TRAFFIC, "LIMIT"),
        (
            (
                service["name"],
                service["status"],
                f"{service['available']}/{service['total']}",
                ", ".join(dict.fromkeys(instance["region"] for instance in service["instances"])),
                *_traffic(service["traffic"]),
                _limits(service["traffic"])[0],
            )
            for service in answer["services"]
        ),
        right=("AVAILABLE", *TRAFFIC),
        fold=("REGIONS",),
        drop=("P50", "LIMIT", "REGIONS", "P99"),
    )
    full = [
        (it["name"], *_limits(it["traffic"]), *_overload(it["traffic"]))
        for it in answer["services"]
        if _was_full(it["traffic"])
    ]
    limits = Rows(("SERVICE", *LIMITS, *OVERLOAD), full, right=(*LIMITS[1:], *OVERLOAD), drop=("ACTIVE", "MOVED/S"))
    return stack(rows, limits) if full else rows


def draw_instances(answer: Answer) -> RenderableType:
    """A row per instance, and below them a line for each thing that is wrong."""
    from rich.text import Text

    instances = answer["instances"]
    head = Text.assemble(
        (clean(answer["name"]), "bold"), " is ", cell(answer["status"]),
        f": {answer['available']} of {answer['total']} instances available",
    )  # fmt: skip
    is_id = any(instance["service"] != answer["name"] for instance in instances)
    first = "service" if is_id else "id"
    rows = Rows(
        ("SERVICE" if is_id else "INSTANCE", "STATUS", "REGION", "NODE", "ENDPOINTS", "TAGS", "RTT", *TRAFFIC),
        (
            (
                instance[first],
                state_of(instance),
                instance["region"],
                instance.get("owner") or instance["node"],
                endpoints(instance),
                _tags(instance["tags"]),
                millis(instance["rtt_ms"]),
                *_traffic(instance["traffic"]),
            )
            for instance in instances
        ),
        right=("RTT", *TRAFFIC),
        fold=("TAGS",),
        drop=("TAGS", "P50", "NODE", "RTT", "P99", "ERR/S", "REQ/S"),
    )
    notes = [clean(f"{instance[first]}: {note}") for instance in instances for note in _notes(instance)]
    if answer.get("traffic", {}).get("overload"):
        refused, moved, left = _overload(answer["traffic"])
        head.append(f"\nOverload: {refused}/s refused, {moved}/s moved on, {left} of all requests left their region")
    if (total := answer.get("traffic", {}).get("concurrency")) and total["waiting"]:
        head.append(f"\nWaiting at all nodes: {total['waiting']}, queue time {millis(total['queue_ms'])}")
    limited = [
        (it[first], *_limits(it["traffic"]), f"{it['traffic']['concurrency']['declined_rate']:.1f}")
        for it in instances
        if it["traffic"].get("concurrency")
    ]
    columns = ("SERVICE" if is_id else "INSTANCE", *LIMITS, "DECLINED/S")
    limits = [Rows(columns, limited, right=columns[2:])] if limited else []
    versions = [_draw_versions(answer["versions"])] if "versions" in answer else []
    return stack(head, *versions, rows, *limits, *([Text("\n".join(notes))] if notes else []))


def _draw_versions(versions: list[Answer]) -> Rows:
    """`SPLIT` is the share that the policy asks for, and `SHARE` the one that a version has had."""
    rate, has_split = sum(it["traffic"]["rate"] for it in versions), any(it["percent"] is not None for it in versions)
    columns = ("VERSION", "AVAILABLE", "SPLIT", "SHARE", "REQ/S", "ERRORS", "P50", "P99")

    def row(version: Answer) -> tuple[str, ...]:
        traffic, percent = version["traffic"], version["percent"]
        requests, _, p50, p99 = _traffic(traffic)
        return (
            _tags(version["tags"]) or "untagged",
            f"{version['available']}/{version['total']}",
            f"{percent:g} %" if percent is not None else "rest" if has_split else "-",
            _percent(traffic["rate"], rate),
            requests,
            _percent(traffic["error_rate"], traffic["rate"]),
            p50,
            p99,
        )

    return Rows(columns, map(row, versions), right=columns[1:], fold=("VERSION",), drop=("REQ/S", "AVAILABLE"))


def _percent(part: float, whole: float) -> str:
    return f"{100 * part / whole:.1f} %" if whole else "-"


def state_of(instance: Answer) -> str:
    """The status of an instance or of a candidate of `discover`. A healthy one is judged by its requests, too."""
    if instance["status"] != "healthy":
        return str(instance["status"])
    if instance.get("breaker") in ("open", "half_open"):
        return "ejected"
    return "degraded" if instance.get("is_failing") else "healthy"


def endpoints(instance: Answer) -> str | None:
    """Its first endpoint, and how many more it has."""
    first, *more = instance.get("endpoints") or (None,)
    return f"{first} +{len(more)}" if more else first


def _notes(instance: Answer) -> list[str]:
    notes = [instance["output"]] if instance["output"] else []
    if instance["breaker"] != "closed":
        notes.append(f"breaker {instance['breaker'].replace('_', '-')}: {instance['breaker_reason']}")
    if load := instance.get("reported_load"):
        notes.append("reports " + ", ".join(f"{name}={value:g}" for name, value in load.items()))
    return notes


def _was_full(traffic: Answer) -> bool:
    concurrency = traffic.get("concurrency") or {}
    return bool(traffic.get("overload") or concurrency.get("waiting") or concurrency.get("queue_ms"))


def _limits(traffic: Answer) -> tuple[str, ...]:
    if not (it := traffic.get("concurrency")):
        return ("-",) * len(LIMITS)
    limit = f"{it['limit']} {it['kind']}" if it["limit"] else it["kind"]
    return limit, str(it["in_flight"]), str(it["waiting"]), millis(it["queue_ms"] or None)


def _overload(traffic: Answer) -> tuple[str, ...]:
    if not (it := traffic.get("overload")):
        return ("-",) * len(OVERLOAD)
    return f"{it['refused_rate']:.1f}", f"{it['moved_rate']:.1f}", f"{100 * it['cross_region_share']:.1f} %"


def _tags(tags: dict[str, str]) -> str | None:
    text = ", ".join(f"{tag}={value}" for tag, value in tags.items())
    if len(text) > TAGS_CHARACTERS_MAX:
        return f"{text[:TAGS_CHARACTERS_MAX]}... (all {len(tags)}: --output json)"
    return text or None


def _traffic(traffic: Answer) -> tuple[str, ...]:
    if traffic["p50_ms"] is None:
        return ("-",) * len(TRAFFIC)
    return (
        f"{traffic['rate']:.1f}",
        f"{traffic['error_rate']:.1f}",
        millis(traffic["p50_ms"]),
        millis(traffic["p99_ms"]),
    )
