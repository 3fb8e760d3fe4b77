"""A client tells its hub of the messages that it dropped, so that `mpreg doctor` finds a slow consumer."""

from collections.abc import Awaitable, Callable

import anyio

from mpreg_client.messages.feeds import Drops
from mpreg_client.wire.services import DROPPED, DroppedCall, to_json
from mpreg_core.errors import MpregError

REPORT_S = 2.0
"""The shortest time between two reports."""


async def report_drops(drops: Drops, request: Callable[..., Awaitable[object]]) -> None:
    """Report drops, until cancelled. If the hub lacks the service, they appear only in the client's log."""
    reported = drops.count
    while True:
        if drops.count == reported:
            dropped = anyio.Event()
            drops.on_drop = dropped.set
            await dropped.wait()
        count = drops.count
        try:
            await request(DROPPED, to_json(DroppedCall(count - reported)))
            reported = count
        except MpregError as error:
            if not error.retryable:
                reported = count
        await anyio.sleep(REPORT_S)
