"""`mpreg record`: what nodes heard in their latest minutes, in files."""

import json
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.federation import TIERS
from mpreg_cli.common.http import Answer, NodeHttp, Refused, Unreachable, reaching
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked, write
from mpreg_cli.common.render import facts
from mpreg_cli.program.exits import NO, fail, say
from mpreg_cli.program.files import write_atomically
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand
from mpreg_cli.program.progress_bar import waiting
from mpreg_cli.program.text import clean
from mpreg_core import is_id
from mpreg_core.durable_files import OWNER_ONLY, make_folder

if TYPE_CHECKING:
    from rich.console import RenderableType

END = '{"pieces"'
PoolOption = Annotated[
    str,
    typer.Option("--pool", metavar="POOL", help="A pool of the node. Default: the one it leads.", show_default=False),
]

app = group("Save flight recordings: the recent inputs of nodes.", "mpreg record save incident.rec")


@app.command(cls=VerbCommand)
def save(
    file: Annotated[str, typer.Argument(metavar="FILE", help="Where to write it.", show_default=False)],
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Save a node's recent inputs for `mpreg replay`. The file contains the node's secrets.

    It warns if the recording covers less than `recorder.minutes`, or does not reach the present.

    Example: mpreg record save incident.rec
    """
    with reaching(api, token) as node, waiting("recording"):
        path = Path(file)
        _save(node, "", path)
    _warn(path)
    write({"file": file, "bytes": path.stat().st_size}, facts, Asked(api, token, output))


@app.command(cls=VerbCommand)
def collect(
    folder: Annotated[str, typer.Argument(metavar="DIR", help="Where to write the files.", show_default=False)],
    pool: PoolOption = "",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Save the recent inputs of all members of a pool. The files contain the nodes' secrets.

    Run it against the hub that leads the pool: a node sends its recording only to hubs of its own tier or above. The
    files are DIR/NODE.rec. If a member sends no recording, the others are saved, and the exit code is 1.

    Example: mpreg record collect --pool global incident
    """
    saved: dict[str, int] = {}
    missing: dict[str, str] = {}
    with reaching(api, token) as node:
        pool = pool or _lowest(node)
        members = node.get("/api/members", pool=pool)["members"]
        _make(Path(folder))
        members.sort(key=lambda member: TIERS.index(member["hub_tier"]))  # hubs hand on what others say
        for step, member in enumerate(members, 1):
            name = member["id"]
            if not is_id(name):  # the hub may lie, and a name could lead out of the folder
                missing[name] = "not a valid node id"
                continue
            path = Path(folder) / f"{name}.rec"
            if member["status"] in ("failed", "left"):
                missing[name] = f"it has {member['status']}"
                continue
            with waiting(f"recording of {name}", step=(step, len(members))):
                try:
                    _save(node, name, path)
                    saved[name] = path.stat().st_size
                except (Refused, Unreachable) as error:
                    missing[name] = str(error)
    for name in saved:
        _warn(Path(folder) / f"{name}.rec")
    write({"pool": pool, "saved": saved, "missing": missing}, draw, Asked(api, token, output))
    if missing.keys() - {member["id"] for member in members if member["status"] == "left"}:
        raise SystemExit(NO)


def _lowest(node: NodeHttp) -> str:
    """The pool that a hub leads."""
    pools: list[str] = [each["id"] for each in node.get("/api/status")["pools"]]
    return max(pools, key=lambda pool: TIERS.index(pool.partition(":")[0]), default="global")


def draw(collected: Answer) -> RenderableType:
    """The size of each file, and why some are missing."""
    sizes = {name: f"{size:,} bytes" for name, size in collected["saved"].items()}
    return facts({**sizes, **{name: f"no recording: {why}" for name, why in collected["missing"].items()}})


def _make(folder: Path) -> None:
    """Ends the program if there can be no such folder."""
    try:
        make_folder(folder)
    except OSError as error:
        fail(f"{folder}: cannot create the directory: {error.strerror}")


def _save(node: NodeHttp, name: str, path: Path) -> None:
    """Write the recording of a node, which is there as a whole or not at all. Ends the program if the disk refuses."""
    write_atomically(path, _lines(node, name), "recording", lambda _: None, OWNER_ONLY)  # it has secrets


def _warn(path: Path) -> None:
    """Print what a recording lacks, as its first line says."""
    with suppress(OSError, ValueError, AttributeError), path.open("rb") as file:
        if warning := json.loads(file.readline()).get("warning"):
            say(clean(f"warning: {path}: {warning}"))


def _lines(node: NodeHttp, name: str) -> Iterator[str]:
    with closing(node.stream("/admin/recording", {"node": name})) as frames:
        for frame in frames:
            yield frame.data
            if frame.data.startswith(END):
                return
