"""`mpreg queues`: the queues of programs, as `Client.queue` makes them."""

from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.confirmation import sure
from mpreg_cli.common.http import Answer, NodeHttp, segment
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption, YesOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, duration, facts, stack
from mpreg_cli.common.watch_option import WatchOption, with_interval
from mpreg_cli.program.exits import USAGE, fail, say
from mpreg_cli.program.groups import Group
from mpreg_cli.program.options import OutputOption, VerbCommand
from mpreg_cli.program.text import to_json
from mpreg_core import Scope

if TYPE_CHECKING:
    from rich.console import RenderableType
    from typer._click import Context

PAGE_JOBS = 256
PAYLOAD_CHARACTERS = 60
REMOVE_S = 600.0
"""Time for a purge or a requeue, which takes a few decisions for each page of jobs."""

UNBIND_S = 40.0

QueueArgument = Annotated[str, typer.Argument(metavar="QUEUE", help="The queue's name.", show_default=False)]
IdOption = Annotated[str | None, typer.Option("--id", metavar="ID", help="Only this job.", show_default=False)]
QueueScopeOption = Annotated[Scope, typer.Option("--scope", help="The scope that the queue's programs use.")]


class _Queues(Group):
    """A group that is a command with `--watch`, too."""

    def parse_args(self, ctx: Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, args if args and args[0] in self.commands else with_interval(args))


command = typer.Typer(cls=_Queues, add_completion=False, rich_markup_mode=None)


@command.callback(invoke_without_command=True)
def list_queues(
    ctx: typer.Context,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
    watch: WatchOption = None,
) -> None:
    """List the queues with jobs, bindings or waiting workers. Dead letters are in the queues that end with `.dead`.

    Example: mpreg queues show mail
    """
    if ctx.invoked_subcommand is None:
        show(lambda node: node.get("/api/queues"), draw, Asked(api, token, output, watch))
        return
    for name in ctx.params:  # if `--api` were ignored, a purge would go to another node
        if (source := ctx.get_parameter_source(name)) is not None and source.name == "COMMANDLINE":
            fail(f"expected --{name} after `{ctx.invoked_subcommand}`, got it before", USAGE)


@command.command("show", cls=VerbCommand)
def show_jobs(
    queue: QueueArgument,
    id: IdOption = None,
    limit: Annotated[int, typer.Option(min=1, metavar="N", help="The most jobs to list.")] = 20,
    scope: QueueScopeOption = "federation",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """List the oldest jobs of a queue. With --id, show all of one job.

    Example: mpreg queues show mail.dead
    """

    def read(node: NodeHttp) -> Answer:
        path, jobs, after = f"/api/queues/{segment(queue)}/jobs", list[Answer](), None
        while True:
            page = node.get(path, scope=scope, id=id, limit=min(PAGE_JOBS, limit - len(jobs)), after=after)
            jobs += page["jobs"]
            if not (after := page["next"]) or len(jobs) >= limit:
                return {"jobs": jobs, "next": after}

    answer = show(read, draw_jobs if id is None else _draw_details, Asked(api, token, output))
    if answer["next"]:
        say("mpreg: the queue has more jobs; raise --limit to see them")
    elif not answer["jobs"]:
        say(f"mpreg: the queue {queue!r} has no jobs in the scope {scope}")


@command.command("requeue", cls=VerbCommand)
def requeue(
    queue: QueueArgument,
    id: IdOption = None,
    scope: QueueScopeOption = "federation",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Move dead letters back to their queue. Their attempts start again.

    Example: mpreg queues requeue mail
    """
    _remove("requeue", queue, id, scope, Asked(api, token, output))


@command.command("purge", cls=VerbCommand)
def purge(
    queue: QueueArgument,
    id: IdOption = None,
    scope: QueueScopeOption = "federation",
    yes: YesOption = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Delete the jobs that no worker has. Asks to confirm.

    Example: mpreg queues purge mail.dead --id order-7
    """
    sure(f"Delete {'all jobs' if id is None else f'the job {id!r}'} of the queue {queue!r}?", yes=yes)
    _remove("purge", queue, id, scope, Asked(api, token, output))


@command.command("unbind", cls=VerbCommand)
def unbind(
    queue: QueueArgument,
    pattern: Annotated[str, typer.Argument(metavar="PATTERN", help="As `mpreg queues` lists it.", show_default=False)],
    scope: QueueScopeOption = "federation",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Remove a binding, and list those that remain. The queue keeps its jobs.

    Example: mpreg queues unbind billing 'orders.#'
    """

    def bindings(node: NodeHttp) -> list[Answer]:
        queues = (it for it in node.get("/api/queues")["queues"] if it["name"] == queue)
        return [{"pattern": each, "pool": it["pool"]} for it in queues for each in it.get("bindings", ())]

    def remove(node: NodeHttp) -> Answer:
        before, body = bindings(node), {"pattern": pattern, "scope": scope}
        node.call("POST", f"/api/queues/{segment(queue)}/unbind", body=body, timeout_s=UNBIND_S)
        after = bindings(node)
        return {"removed": any(it not in after for it in before), "bindings": after}

    if not show(remove, _draw_bindings, Asked(api, token, output))["removed"]:
        say(f"mpreg: the queue {queue!r} had no binding {pattern!r} in the scope {scope}")
        say("mpreg: for a queue of a region or a local pool, pass its --scope, and the --api of a hub there")


def _draw_bindings(answer: Answer) -> RenderableType:
    left = ", ".join(f"{it['pattern']} ({it['pool']})" for it in answer["bindings"])
    return facts({"still bound to": left or "nothing in the pools that this node uses"})


def _remove(verb: str, queue: str, id: str | None, scope: Scope, asked: Asked) -> None:
    path, body = f"/api/queues/{segment(queue)}/{verb}", {"id": id, "scope": scope}
    show(
        lambda node: node.call("POST", path, body=body, timeout_s=REMOVE_S),
        lambda answer: facts({f"{verb}d": answer["count"], "left with workers": answer["skipped"]}),
        asked,
    )


def draw_jobs(answer: Answer) -> Rows:
    """A row per job."""
    return Rows(
        ("ID", "STATE", "ATTEMPTS", "AGE", "KEY", "REASON", "PAYLOAD"),
        (
            (it["id"], it["state"], it["attempts"], duration(it["age_s"]), it["key"], it["reason"], _cut(_payload(it)))
            for it in answer["jobs"]
        ),
        right=("ATTEMPTS", "AGE"),
        fold=("REASON", "PAYLOAD"),
        drop=("KEY", "AGE"),
    )


def _draw_details(answer: Answer) -> RenderableType:
    return stack(*(facts(_details(job)) for job in answer["jobs"]))


def _details(job: Answer) -> dict[str, object]:
    return {
        **{field: job[field] for field in ("id", "state", "attempts", "reason", "key")},
        **({"topic": job["topic"]} if "topic" in job else {}),
        "age": duration(job["age_s"]),
        "producer": job.get("identity", {}).get("subject"),
        "headers": to_json(job.get("headers", {})),
        "payload": _payload(job),
    }


def _payload(job: Answer) -> str:
    return to_json(job["payload"]) if "payload" in job else f"base64:{job['payload_base64']}"


def _cut(text: str) -> str:
    return text if len(text) <= PAYLOAD_CHARACTERS else text[: PAYLOAD_CHARACTERS - 3] + "..."


def draw(answer: Answer) -> Rows:
    """A row per queue. The column of bindings appears if there are any."""
    more = ("BINDINGS",) if any(each.get("bindings") for each in answer["queues"]) else ()
    return Rows(
        ("NAME", "WAITING", "WORKING", "DELAYED", "BYTES", "WORKERS", "OLDEST", "POOL", *more),
        (
            (
                each["name"],
                each["waiting"],
                each["working"],
                each["delayed"],
                each["bytes"],
                each["workers"],
                duration(each["oldest_s"]),
                each["pool"],
                *(" ".join(each["bindings"]) for _ in more),
            )
            for each in answer["queues"]
        ),
        right=("WAITING", "WORKING", "DELAYED", "BYTES", "WORKERS", "OLDEST"),
        fold=more,
        drop=("BYTES", "POOL"),
    )
