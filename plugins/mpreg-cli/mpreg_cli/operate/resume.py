"""`mpreg resume`: a drained node takes requests again."""

from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import facts
from mpreg_cli.program.options import OutputOption


def command(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """Undo a drain: the node accepts requests again.

    Example: mpreg resume --api http://127.0.0.1:8180
    """
    show(lambda node: node.call("POST", "/admin/resume"), facts, Asked(api, token, output))
