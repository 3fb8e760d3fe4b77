"""Builds the trace of a request from the per-hop timings in its reply.

After a time-out, a node may give up before it has the timings of later hops. So it queries the next hop for the
request's result, and that one queries the next. The last one knows where the time went.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import anyio
from msgspec import Struct, structs

from mpreg_client.runtime.traces import trace_id_of
from mpreg_core import HopView, MpregError, TraceView, seconds
from mpreg_core.names import Name
from mpreg_core.units import MS_PER_S
from mpreg_node.features.requests.lifecycle.frames import Hop, ReplyFrame
from mpreg_node.features.requests.lifecycle.request_log import LoggedRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.kernel.state import NodeState

ENDED = "mpreg.operations.ended"
"""Internal service that returns the result of a recent request."""

TIMEOUT_S = 3.0
LEFT_FOR_NEXT = 0.7
POLL_S = 0.02
US_PER_S = 1_000_000


class ResultQuery(Struct, forbid_unknown_fields=True):
    """Query for the result of a request at the receiver and the hops after it."""

    id: str
    timeout: float = TIMEOUT_S


class RequestResult(Struct, frozen=True):
    """The end of a request, as `ReplyFrame` has it. `path` is empty if the node does not know the request."""

    code: str = ""
    message: str = ""
    where: str = ""
    path: tuple[Name, ...] = ()
    hops: tuple[Hop, ...] = ()


class TraceCollector:
    """Collects the results of requests, here and at their later hops."""

    def __init__(self, state: NodeState, requests: Requests, ask: Callable[..., Awaitable[Any]]) -> None:
        self._state = state
        self._requests = requests
        self._ask = ask

    async def on_query(self, call: ResultQuery) -> RequestResult:
        """Answer another node's query. The request may still be in flight for a moment."""
        requests, timeout_s = self._requests, min(call.timeout, TIMEOUT_S)
        with anyio.move_on_after(timeout_s / 2):
            while requests.is_open(call.id):
                await anyio.sleep(POLL_S)
        reply = requests.log.lost.get(self._state.now_ns, call.id)
        if reply is None:
            return RequestResult()
        whole = await self.follow(reply, timeout_s * LEFT_FOR_NEXT)
        return RequestResult(whole.code, whole.message, whole.where, whole.path, whole.hops)

    async def follow(self, reply: ReplyFrame, timeout_s: float = TIMEOUT_S) -> ReplyFrame:
        """Complete a reply with the timings of later hops, if they replied too late."""
        if not (reply.code and reply.hops and reply.hops[0].to):  # the farthest hop that replied did not hand it on
            return reply
        own = reply.hops[-1]
        with suppress(MpregError):  # if that node is gone, the trace ends here
            call = ResultQuery(reply.id, timeout_s)
            ended = await self._ask(own.to, ENDED, call, RequestResult, timeout_s=timeout_s, idempotent=True)
            if ended.path:
                reply = structs.replace(reply, path=ended.path, hops=(*ended.hops, own))
                if ended.code:
                    return structs.replace(reply, code=ended.code, message=ended.message, where=ended.where)
        return reply


def trace_of(past: LoggedRequest) -> TraceView:
    """Return the time of each hop. Only times of one clock are compared, because the clocks of two nodes differ.

    If the last node handed the request on and got no answer, the silent node is a hop, too.
    """
    reply = past.reply
    noted = {hop.node: hop for hop in reply.hops}
    hops: list[HopView] = []
    before: Hop | None = None
    path = reply.path
    if path and (last := noted.get(path[-1])) is not None and last.to and last.to not in path:
        path = (*path, last.to)
    for position, node in enumerate(path):
        hop, is_last = noted.get(node), position == len(path) - 1
        transit_us = None if before is None else before.stay_us - before.before_us - (hop.stay_us if hop else 0)
        transit_s = None if transit_us is None else max(0, transit_us) / US_PER_S
        if hop is None:
            hops.append(HopView(node, transit_s))
        else:
            here_us = hop.stay_us if is_last else hop.before_us
            hops.append(HopView(node, transit_s, here_us / US_PER_S, hop.requests, hop.lag_us / US_PER_S))
        before = hop
    return TraceView(
        service=past.service,
        at=past.at_ms / MS_PER_S,
        outcome=reply.code or "ok",
        message=reply.message,
        where=reply.where,
        instance=reply.instance,
        seconds=round(seconds(past.duration_ns), 6),
        hops=hops,
        times=past.times,
        trace_id=trace_id_of(past.trace),
    )
