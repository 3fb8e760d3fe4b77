"""`mpreg config`: the configuration in force, and where each value comes from."""

from typing import TYPE_CHECKING

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import shown

if TYPE_CHECKING:
    from rich.console import RenderableType


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """Show the configuration that a node uses, and where each value comes from. Secrets are hidden.

    Example: mpreg config --watch
    """
    show(lambda node: node.get("/api/config/settings"), draw, Asked(api, token, output, watch))


def draw(answer: Answer) -> RenderableType:
    """A row for each key."""
    rows = ((each["key"], shown(each["value"]), _source(each)) for each in answer["settings"])
    return Rows(("KEY", "VALUE", "FROM"), rows, fold=("VALUE", "FROM"))


def _source(setting: Answer) -> str:
    if not setting.get("waits"):
        return str(setting["source"])
    return f"{setting['source']}; the file has another value, which needs a restart: {setting['waits']}"
