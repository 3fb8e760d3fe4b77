"""Names that a shell completes: of nodes, services, keys and the like, as the node knows them now.

A shell waits for them with each press of the tab key. So a node that does not answer at once is not waited for, and
whatever goes wrong, there are just no names.
"""

import os
import re
import time
from collections.abc import Callable, Iterable
from contextlib import suppress

import typer

from mpreg_cli.common.federation import members_of
from mpreg_cli.common.http import API_URL, Answer, NodeHttp, Refused, Unreachable

ANSWER_S = 0.7
NAMES_MAX = 100

_SAFE = re.compile(r"[\w@%+=:,./-]+", re.ASCII)
"""Names are untrusted, and the shell executes the completed line. So a name with `$` or a space is left out."""

Complete = Callable[[typer.Context, str], list[str]]


def names(read: Callable[[NodeHttp, typer.Context, str], Iterable[str]]) -> Complete:
    """For `autocompletion`: the names that `read` finds, if they begin with what is there already."""

    def complete(ctx: typer.Context, incomplete: str) -> list[str]:
        api = ctx.params.get("api") or os.environ.get("MPREG_API") or API_URL
        token = ctx.params.get("token") or ""
        try:
            node = NodeHttp(api, token)
            try:
                found = {name for name in read(node, ctx, incomplete) if name.startswith(incomplete)}
            finally:
                node.close()
        except Exception:
            return []
        return sorted(filter(_SAFE.fullmatch, found))[:NAMES_MAX]

    return complete


def _get(node: NodeHttp, path: str) -> Answer:
    return node.call("GET", path, timeout_s=ANSWER_S)


def _nodes(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    """Return the node's own members, and those of all pools if the hubs respond in time."""
    until = time.monotonic() + ANSWER_S
    found = [each["id"] for each in _get(node, "/api/topology")["nodes"]]
    if (left_s := until - time.monotonic()) > 0:
        with suppress(Refused, Unreachable):
            found += members_of(node.get("/api/federation", timeout_s=left_s)["pools"])
    return found


def _services(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    """The catalog is by name, so one page from just before the text is enough."""
    before = incomplete[:-1] + chr(ord(incomplete[-1]) - 1) + "\U0010ffff" if incomplete else ""
    page = node.call("GET", "/api/services", timeout_s=ANSWER_S, after=before, limit=NAMES_MAX)
    return [each["name"] for each in page["services"]]


def _instances(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    """The nodes, and the instances of the service that the command names."""
    found = list(_nodes(node, ctx, incomplete))
    with suppress(Refused, Unreachable):
        page = node.call("GET", "/api/services", timeout_s=ANSWER_S, name=_named(ctx), limit=NAMES_MAX)
        found += (instance["id"] for service in page["services"] for instance in service["instances"])
    return found


def _named(ctx: typer.Context) -> str | None:
    """While an option lacks its value, the arguments before it are not parsed yet."""
    return ctx.params.get("service") or next(iter(ctx.args), None)


def _regions(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    return [each["region"] for each in _get(node, "/api/topology")["nodes"]]


def _targets(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    return [*_nodes(node, ctx, incomplete), *_services(node, ctx, incomplete)]


def _keys(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    scope = ctx.params.get("scope") or _get(node, "/api/status")["node"]["default_scope"]
    kept = node.call(
        "GET", "/api/state", timeout_s=ANSWER_S, prefix=incomplete, scope=scope, limit=NAMES_MAX, consistency="eventual"
    )
    return [each["key"] for each in kept["entries"]]


def _clusters(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    return [each["id"] for each in _get(node, "/api/registry/clusters")["clusters"]]


def _proposals(node: NodeHttp, ctx: typer.Context, incomplete: str) -> Iterable[str]:
    proposals = _get(node, "/api/consensus/proposals")["proposals"]
    return [each["id"] for each in proposals if each["status"] == "pending"]


nodes, services, targets = names(_nodes), names(_services), names(_targets)
instances, regions = names(_instances), names(_regions)
keys, clusters, open_proposals = names(_keys), names(_clusters), names(_proposals)
