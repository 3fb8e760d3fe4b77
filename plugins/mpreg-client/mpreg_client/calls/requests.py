"""The steps around a request, at a client or a node: middleware, what it inherits from a handler, the reply's type."""

import time
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace

from mpreg_client.middleware.chain import MiddlewareChain
from mpreg_client.runtime.call_path import Opening
from mpreg_client.runtime.nesting import parent_of, priority_of, running_call
from mpreg_client.values.marks import marks_of
from mpreg_client.values.typed import read_reply
from mpreg_client.wire.arguments import check_priority, check_timeout
from mpreg_client.wire.outcomes import explain_timeout
from mpreg_core.api.messages import Reply


async def run_request(
    chain: MiddlewareChain, send: Callable[[Opening], Awaitable[Reply]], it: Opening, reply: Any, inherit_deadline: bool
) -> Any:
    """Have `send` carry a request, and return the result of `Client.request`."""
    service = it.service
    with chain.sending("request", service, it.payload, it.headers, it.trace) as operation:
        if operation is not None:
            it = replace(it, headers=operation.headers, trace=operation.trace)
        parent = None
        if it.priority is not None:
            it = replace(it, priority=check_priority(it.priority))
        if running := running_call.get():
            if (parent := parent_of(service)) is not None and inherit_deadline:
                check_timeout(it.timeout_s)
                it = replace(it, timeout_s=parent.timeout_for(it.timeout_s))
            if it.priority is None and running.priority:
                it = replace(it, priority=priority_of(service, None), is_inherited=True)
        begun_s = time.monotonic()
        try:
            came = await send(it)
        except BaseException as error:
            explain_timeout(error, service, it.timeout_s, time.monotonic() - begun_s)
            if parent is not None:
                parent.on_error(error)
            raise
        if operation is not None:
            operation.result = came
        return came if reply is None else read_reply(service, came.payload, reply, came.served_by, marks_of(came))
