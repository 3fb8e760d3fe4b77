"""`mpreg trace`: how long a request is at each hop, and which requests were slow or failed."""

from itertools import pairwise
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.completion import services
from mpreg_cli.common.http import ANSWER_S, Answer, NodeHttp
from mpreg_cli.common.options import (
    API_URL,
    ApiOption,
    HeadersOption,
    KeyOption,
    TagsOption,
    TargetOption,
    TimeoutOption,
    TokenOption,
    metadata,
)
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, clock, facts, millis, stack
from mpreg_cli.program.exits import DONE, NO
from mpreg_cli.program.options import OutputOption
from mpreg_cli.services.payloads import FileOption, fields

if TYPE_CHECKING:
    from rich.console import RenderableType

NONE = "No recent slow or failed request matches."


def command(
    service: Annotated[
        str | None,
        typer.Argument(
            metavar="SERVICE",
            help="The service. With --past, also a trace id from the log.",
            show_default=False,
            autocompletion=services,
        ),
    ] = None,
    data: Annotated[str, typer.Argument(metavar="DATA", help="The payload: JSON or text.")] = "null",
    file: FileOption = False,
    past: Annotated[
        bool, typer.Option("--past", help="Send no request. Show recent slow and failed requests.")
    ] = False,
    target: TargetOption = None,
    tags: TagsOption = None,
    key: KeyOption = None,
    headers: HeadersOption = None,
    timeout: TimeoutOption = 5.0,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Send a request to a service, and show its latency at each hop. Exit code 1: the request failed.

    Example: mpreg trace payments '{"amount": 12}'
    """
    asked = Asked(api, token, output)
    if past:
        show(lambda node: node.get("/api/traces", service=service), draw_past, asked)
        return
    if service is None:
        raise typer.BadParameter("name a service, or use --past", param_hint="SERVICE")
    body = {"service": service, **fields(data, is_file=file), "target": target, "timeout": timeout}
    body |= metadata(headers, tags, key)

    def ask(node: NodeHttp) -> Answer:
        return node.call("POST", "/api/traces", body=body, timeout_s=timeout + ANSWER_S)

    answer = show(ask, draw, asked)
    raise SystemExit(DONE if answer["outcome"] == "ok" else NO)


def draw(trace: Answer) -> RenderableType:
    """The outcome, a row for each hop, and where most of the time went."""
    rows = Rows(
        ("HOP", "TRANSIT", "AT NODE", "QUEUE", "LAG"),
        (
            (
                hop["node"],
                _millis(hop["way_seconds"]),
                _millis(hop["here_seconds"]),
                hop["requests"],
                _millis(hop["lag_seconds"]),
            )
            for hop in trace["hops"]
        ),
        right=("TRANSIT", "AT NODE", "QUEUE", "LAG"),
        drop=("LAG", "QUEUE"),
    )
    summary = {
        "outcome": outcome(trace),
        "took": _millis(trace["seconds"]),
        "longest part": longest(trace),
        **({"trace id": trace["trace_id"]} if trace.get("trace_id") else {}),
    }
    return stack(facts(summary), rows)


def outcome(trace: Answer) -> str:
    """Say which node replied, or why none did."""
    where = " at ".join(filter(None, (trace["instance"], trace["where"])))
    return f"answered by {where}" if trace["outcome"] == "ok" else f"{trace['outcome']} ({where}): {trace['message']}"


def longest(trace: Answer) -> str:
    """Name the part of the route that took the most time; `-` if no node reported."""
    hops = trace["hops"]
    parts = [(hop["here_seconds"], f"at {hop['node']}") for hop in hops]
    parts += [(hop["way_seconds"], f"between {before['node']} and {hop['node']}") for before, hop in pairwise(hops)]
    if len(hops) > 1 and hops[-2]["node"] == trace["where"]:  # the delay may be the link's or the node's
        parts[-1] = (hops[-1]["way_seconds"], f"without a response from {hops[-1]['node']}")
    most, where = max(((took, where) for took, where in parts if took is not None), default=(None, ""))
    return f"{_millis(most)} {where}".rstrip()


def draw_past(answer: Answer) -> RenderableType:
    """A row for each request that was kept."""
    if not answer["traces"]:
        return NONE
    return Rows(
        ("AT", "SERVICE", "TOOK", "TIMES", "OUTCOME", "LONGEST PART"),
        (
            (
                clock(each["at"]),
                each["service"],
                _millis(each["seconds"]),
                each["times"],
                outcome(each),
                longest(each),
            )
            for each in answer["traces"]
        ),
        right=("TOOK", "TIMES"),
        fold=("OUTCOME", "LONGEST PART"),
        drop=("TIMES",),
    )


def _millis(value_s: float | None) -> str:
    return millis(None if value_s is None else value_s * 1000)
