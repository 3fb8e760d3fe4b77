"""`mpreg queues`: the queues of programs, as `Client.queue` makes them."""

from mpreg_cli.http import Answer
from mpreg_cli.options import API_URL, ApiOption, TokenOption
from mpreg_cli.output import Asked
from mpreg_cli.poll import show
from mpreg_cli.program.options import OutputOption
from mpreg_cli.render import Rows, duration
from mpreg_cli.watch_option import WatchOption, watchable


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """List the queues with jobs or waiting workers. Dead letters are in the queues that end with `.dead`.

    Example: mpreg queues --watch 1
    """
    show(lambda node: node.get("/api/queues"), draw, Asked(api, token, output, watch))


def draw(answer: Answer) -> Rows:
    """A row per queue."""
    return Rows(
        ("NAME", "WAITING", "WORKING", "BYTES", "WORKERS", "OLDEST", "POOL"),
        (
            (
                each["name"],
                each["waiting"],
                each["working"],
                each["bytes"],
                each["workers"],
                duration(each["oldest_s"]),
                each["pool"],
            )
            for each in answer["queues"]
        ),
        right=("WAITING", "WORKING", "BYTES", "WORKERS", "OLDEST"),
        drop=("BYTES", "POOL"),
    )
