"""`mpreg backup`: a copy of a pool's state in a file."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import Answer, NodeHttp, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.render import facts
from mpreg_cli.operate.copyfile import save, why_incomplete
from mpreg_cli.program.exits import fail, say
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.progress_bar import waiting

if TYPE_CHECKING:
    from rich.console import RenderableType

TIERS = ("global", "regional", "local")

PoolOption = Annotated[
    str,
    typer.Option("--pool", metavar="POOL", help="A pool of the node. Default: its highest pool.", show_default=False),
]


def command(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The backup file to write.", show_default=False)],
    pool: PoolOption = "",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Back up the keys, consensus state and jobs of a pool to a file, while the node runs.

    Exit code 1: the backup may be incomplete. It is then written only if FILE does not exist.

    Example: mpreg backup global.backup
    """
    with reaching(api, token) as node:
        pool = pool or highest(node)
        with waiting(f"backing up {pool}"):
            copy = save(Path(file), _lines(node, pool))
    if file == "-":
        say("mpreg: the backup is in a file named `-`, and not on the standard output")
    write(copy._asdict(), draw, Asked(api, token, output))
    if not copy.complete:
        fail(f"{file} is incomplete: {why_incomplete(copy)}")


def highest(node: NodeHttp) -> str:
    """The node's pool of the highest tier."""
    pools: list[str] = [each["id"] for each in node.get("/api/status")["pools"]]
    return min(pools, key=lambda pool: TIERS.index(pool.partition(":")[0]), default="global")


def draw(copy: Answer) -> RenderableType:
    """Render a summary of the backup."""
    jobs = {"jobs": copy["jobs"]} if copy["jobs"] else {}
    more = {name: copy[name] for name in ("taken", "sha256")}
    return facts({"pool": copy["pool"], "keys": copy["total"], **jobs, **more})


def _lines(node: NodeHttp, pool: str) -> Iterator[str]:
    with closing(node.stream("/api/backup", {"pool": pool})) as frames:
        for frame in frames:
            yield frame.data
            if frame.data.startswith('{"total"'):
                return
