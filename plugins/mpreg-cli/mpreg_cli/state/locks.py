"""`mpreg locks`: the locks, leaders, semaphores and barriers of programs, as the client library makes them."""

from mpreg_cli.common.http import Answer
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows, age
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption

SHOWN_MAX = 3
"""Most waiters shown for one lock."""


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """List the locks, leaders, semaphores and barriers, with their holders, waiters and ages.

    Example: mpreg locks --watch 1
    """
    show(lambda node: node.get("/api/locks"), draw, Asked(api, token, output, watch))


def draw(answer: Answer) -> Rows:
    """A row per holder."""
    return Rows(
        ("NAME", "KIND", "HOLDER", "TOKEN", "SINCE", "WAITING", "POOL"),
        (
            (
                each["name"],
                each["kind"],
                each["holder"] or "-",
                each["token"],
                age(each["since"]),
                _line(each["waiting"]),
                each["pool"],
            )
            for each in answer["locks"]
        ),
        drop=("POOL", "TOKEN"),
    )


def _line(waiting: list[Answer]) -> str:
    """The first programs in a line, and how many more there are."""
    shown = [f"{each['program']} ({age(each['since'])})" for each in waiting[:SHOWN_MAX]]
    more = len(waiting) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
