"""Requests to the private service of a stream or a body that is polled, as in 0.3.0.

A peer of that release drops the `credit` of a request. So an instance that gets none polls, and says so in its reply.
For hubs, such a call ends with that reply.
"""

import random
import time

import anyio
import msgspec

from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_core.api.messages import MessagesApi, Reply
from mpreg_core.backoff import Backoff
from mpreg_core.errors import (
    MpregError,
    NoRouteError,
    NotFoundError,
    OverloadedError,
    UnavailableError,
)

RESEND_S = Backoff(0.05, 1.0)
"""Delay before a part is resent after backpressure."""


async def request_part(asker: MessagesApi, parts: str, node: str, message: msgspec.Struct, timeout_s: float) -> Reply:
    """Send a request to the private service of an open body or stream. After backpressure, it is sent again."""
    sent, pause_s, begun_s = msgspec.to_builtins(message), RESEND_S.first, time.monotonic()
    while True:
        left_s = max(0.001, timeout_s - (time.monotonic() - begun_s))
        try:
            return await asker.request(parts, sent, target=node, timeout=left_s, idempotent=True)
        except MpregError as error:
            if isinstance(error, NotFoundError | NoRouteError) and error.definite:
                why = "its instance has ended, or can no longer be reached"
                raise UnavailableError(why, where=node, definite=False) from None
            if not _is_backpressure(error) or pause_s >= left_s:
                raise
        await anyio.sleep(pause_s * random.uniform(0.5, 1.0))
        pause_s = RESEND_S.after(pause_s)


def _is_backpressure(error: MpregError) -> bool:
    """True if a part was refused as overloaded on its way, and not by the handler itself."""
    return isinstance(error, OverloadedError | UnavailableError) and (
        error.definite or reason_of(error.message) is Reason.REPLY_DROPPED
    )
