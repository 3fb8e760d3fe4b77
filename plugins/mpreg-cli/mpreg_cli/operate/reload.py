"""`mpreg reload`: a node reads its configuration again."""

from typing import TYPE_CHECKING

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, facts, stack
from mpreg_cli.program.options import OutputOption

if TYPE_CHECKING:
    from rich.console import RenderableType


def command(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """Reload a node's configuration. Reloadable keys apply immediately; the output lists those that need a restart.

    If the configuration is invalid, nothing changes. SIGHUP does the same.

    Example: mpreg reload --api http://127.0.0.1:8180
    """
    show(lambda node: node.call("POST", "/admin/reload"), draw, Asked(api, token, output))


def draw(answer: Answer) -> RenderableType:
    """Render the changed keys, then a row for each key that needs a restart."""
    changed = facts({"changed": answer["changed"] or "nothing"})
    if not answer["waiting"]:
        return changed
    return stack(changed, Rows(("NEEDS A RESTART", "BECAUSE"), answer["waiting"].items(), fold=("BECAUSE",)))
