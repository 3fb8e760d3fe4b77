"""`wait_for_ready` at a hub of 0.3 or older, which refuses the request at once: the client sends it again."""

import random
import time
from collections.abc import Awaitable, Callable

import anyio

from mpreg_client.connection.link import Link
from mpreg_client.wire.frames import Answer, ClientRequest
from mpreg_client.wire.outcomes import TIME_SPENT, error_at
from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError, NoRouteError

PAUSE_S = Backoff(0.1, 1.0)

LEFT_S_MIN = 0.1
"""No attempt begins with less time: if its refusal came too late, the error would not be definite."""


def must_poll(request: ClientRequest, link: Link | None, error: MpregError) -> bool:
    """Return True if a hub has refused a request that a newer one would hold."""
    is_ignored = request.wait_for_ready and link is not None and not link.has_balancers
    return is_ignored and isinstance(error, NoRouteError) and error.definite


async def poll_until_ready(
    send: Callable[[float], Awaitable[Answer]], request: ClientRequest, begun_s: float, refusal: MpregError
) -> Answer:
    """Call `send` with the seconds that are left, until there is a route. Raises the errors of a request."""
    deadline_s, pause_s = begun_s + request.budget_ms / 1000, PAUSE_S.first
    while (left_s := deadline_s - time.monotonic()) > 0:
        await anyio.sleep(min(left_s, pause_s * random.uniform(0.5, 1.0)))
        pause_s = PAUSE_S.after(pause_s)
        try:
            if (left_s := deadline_s - time.monotonic()) >= LEFT_S_MIN:
                return await send(left_s)
        except NoRouteError as error:
            if not error.definite:
                raise
            refusal = error
    raise error_at(TIME_SPENT, refusal.where, f"no route before the deadline: {refusal.message}")
