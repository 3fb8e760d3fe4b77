"""`mpreg demo`: a whole federation with real sockets in this process, shown live, with a tour and a load."""

import socket
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.program.exits import DONE, NO, REFUSED, USAGE, fail, say

if TYPE_CHECKING:
    from mpreg.demo.shape import Shape
    from mpreg.demo.tour import Step

API_PORT = 8080


def command(
    shape: Annotated[
        str, typer.Option(metavar="AxBxC", help="Global hubs x regions x local hubs per region.")
    ] = "1x2x2",
    duration: Annotated[
        float | None,
        typer.Option(metavar="S", min=0, max=86_400, help="Exit after this time, but not before the tour ends."),
    ] = None,
    api_port: Annotated[
        int | None,
        typer.Option(
            metavar="PORT", min=0, max=65_535, help=f"HTTP API of the first global hub. [default: {API_PORT}]"
        ),
    ] = None,
    plugins: Annotated[list[str] | None, typer.Option(metavar="SPEC", help="Like `mpreg run --plugins`.")] = None,
    no_browser: Annotated[bool, typer.Option("--no-browser", help="No effect: the demo opens no browser.")] = False,
) -> None:
    """Run a federation on this machine: a tour, then a load that spills between regions. Exit code 1: a step failed.

    Example: mpreg demo --shape 1x3x2 --duration 60
    """
    from mpreg.demo.shape import shape_of
    from mpreg_core import ConfigError, InvalidInputError, MpregError, PluginError

    try:
        wanted = shape_of(shape)
    except InvalidInputError as error:
        fail(str(error), USAGE)
    try:
        failed = _show(wanted, tuple(plugins or ()), _port(api_port), duration)
    except (ConfigError, PluginError) as error:
        fail(str(error), REFUSED)
    except MpregError as error:
        fail(str(error), NO)
    if failed is not None:
        fail(f"step {failed.name!r} failed: {failed.seen}", NO)
    raise SystemExit(DONE)


def _show(shape: Shape, specs: tuple[str, ...], api_port: int, duration_s: float | None) -> Step | None:
    import anyio
    from rich.console import Console

    from mpreg.demo import home
    from mpreg.demo.show import Wanted, show
    from mpreg_cli.run.run import has_uvloop
    from mpreg_core.errors import first_of
    from mpreg_node.plugins.discovery import load_plugins

    wanted = Wanted(shape, load_plugins(extra=[("home", home)]), specs, api_port, duration_s)
    console = Console(highlight=False, markup=False, emoji=False)
    try:
        return anyio.run(show, wanted, console, backend_options={"use_uvloop": has_uvloop()})
    except BaseExceptionGroup as group:
        raise first_of(group) from None  # nodes that start together fail alike


def _port(asked: int | None) -> int:
    """Return the requested port. Without one, return the default port if it is free, else any."""
    if asked is not None:
        return asked
    with socket.socket() as trial:
        trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            trial.bind(("127.0.0.1", API_PORT))
        except OSError:
            say(f"mpreg: port {API_PORT} is in use: the HTTP API uses a free port")
            return 0
    return API_PORT
