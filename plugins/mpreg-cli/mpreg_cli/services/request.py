"""`mpreg request`: ask a service, wherever in the federation it is best served."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import ANSWER_S, Answer, NodeHttp, reaching
from mpreg_cli.common.options import (
    API_URL,
    ApiOption,
    DataArgument,
    HeadersOption,
    KeyOption,
    ServiceArgument,
    TagsOption,
    TargetOption,
    TimeoutOption,
    TokenOption,
    metadata,
)
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import facts
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.progress_bar import waiting
from mpreg_cli.services.payloads import FileOption, fields, for_people, header_rows, write_raw
from mpreg_core.limits import PRIORITY_MAX

if TYPE_CHECKING:
    from rich.table import Table


def command(
    service: ServiceArgument,
    data: DataArgument,
    file: FileOption = False,
    target: TargetOption = None,
    tags: TagsOption = None,
    key: KeyOption = None,
    headers: HeadersOption = None,
    timeout: TimeoutOption = 5.0,
    idempotent: Annotated[
        bool,
        typer.Option(
            "--idempotent", help="The request is safe to run twice: retry it on another instance if it fails."
        ),
    ] = False,
    hedge: Annotated[
        float | None,
        typer.Option(
            metavar="SECONDS", help="Send a hedged request to another instance after this time.", show_default=False
        ),
    ] = None,
    priority: Annotated[
        int,
        typer.Option(min=-PRIORITY_MAX, max=PRIORITY_MAX, metavar="N", help="Under overload, a higher one goes first."),
    ] = 0,
    wait_for_ready: Annotated[
        bool, typer.Option("--wait-for-ready", help="If the service has no instance, wait for one until the timeout.")
    ] = False,
    raw: Annotated[bool, typer.Option("--raw", help="Print only the payload. Bytes are not changed.")] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Send a request to a service, and show the response and its path. Exit code 1: the request failed.

    Example: mpreg request payments '{"amount": 12}' --timeout 2
    """
    body = {
        "service": service,
        **fields(data, is_file=file),
        "target": target,
        "timeout": timeout,
        "idempotent": idempotent,
        "hedge": hedge,
        **metadata(headers, tags, key),
        "priority": priority,
        "wait_for_ready": wait_for_ready,
    }

    def ask(node: NodeHttp) -> Answer:
        return node.call("POST", "/api/requests", body=body, timeout_s=timeout + ANSWER_S)

    if raw:
        with reaching(api, token) as node:
            with waiting(f"waiting for {node.url}"):
                answer = ask(node)
            write_raw(answer)
    else:
        show(ask, draw, Asked(api, token, output))


def draw(answer: Answer) -> Table:
    """The answer and where it came from."""
    return facts(
        {
            "payload": for_people(answer),
            **header_rows(answer),
            "served by": " at ".join(filter(None, (answer.get("instance"), answer["served_by"]))),
            "path": " -> ".join(answer["path"]),
            "took": f"{answer['seconds'] * 1000:.1f} ms",
        }
    )
