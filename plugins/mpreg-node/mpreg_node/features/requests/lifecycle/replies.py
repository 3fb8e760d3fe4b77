"""Delivers a reply to a client, a local caller or the previous hop."""

from mpreg_client.wire.outcomes import ERRORS, HANDLER_FAILED, REPLY_DROPPED
from mpreg_client.wire.parts import INTERRUPTED, service_of
from mpreg_client.wire.services import EVENTS, RENEW, UNCOUNTED, WATCH
from mpreg_core.contracts.events import RequestDone
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.ids import NodeId
from mpreg_core.names import PARTS, Endpoint
from mpreg_node.features.requests.health.breakers import Caller
from mpreg_node.features.requests.lifecycle.attempt import HERE
from mpreg_node.features.requests.lifecycle.frames import PartFrame, ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import Outcome, PendingRequest, refusal
from mpreg_node.kernel.call_counts import CallKey
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

OVERHEAD_BYTES = 600
"""Approximate size of a reply without its payload and strings."""

ANSWER_KINDS = {RENEW: "renewal", WATCH: "change", EVENTS: "change"}

_OUTCOMES = {code: (code or "ok", ("mpreg_requests_total", (("outcome", code or "ok"),))) for code in ("", *ERRORS)}
"""The label and the counter of each known code. A handler may invent others, and metrics would keep each for ever."""


def deliver_reply(state: NodeState, pending: PendingRequest, reply: ReplyFrame) -> None:
    """Deliver the reply of a request. Requests of local callers are counted in the metrics."""
    if pending.previous is not None:
        send_back(state, pending.previous, pending.endpoint, reply)
        return
    client, envelope, service = pending.client, pending.envelope, pending.flow.service
    caller = ("", envelope.client) if client is None else client.caller
    if reply.code or envelope.credit:
        _count_error_or_stream(state, pending, reply, caller)
    elif service not in UNCOUNTED:
        key = service, caller, reply.where, reply.instance, ""
        count_call(state, key, len(reply.path) - 1, state.now_ns - pending.started_ns, envelope.trace)
    if pending.answer is not None:
        pending.answer(Outcome(reply, state.now_ns - pending.started_ns))
    elif client is not None and not client.is_closed:
        client.requests.pop(pending.number, None)
        answer = reply.answer(pending.number, ANSWER_KINDS.get(service, ""))
        state.send_to((client.source,), CLIENT_CHANNEL, "routing", answer)


def _count_error_or_stream(state: NodeState, pending: PendingRequest, reply: ReplyFrame, caller: Caller) -> None:
    """Count a call with parts once, however often it was interrupted, and however many tries it took to resume it.

    A declared error counts as a success, so that it raises no alert.
    """
    service = pending.flow.service
    if pending.envelope.credit:
        if reply.code == INTERRUPTED.code or (pending.stream is None and service.startswith(PARTS)):
            return
        service = service_of(service)
    elif service in UNCOUNTED:
        return
    if not pending.bounces(reply):
        code = counted_code(reply.code) if reply.code and reply.effective_code else ""
        key = service, caller, reply.where, _instance_of(pending, reply), code
        count_call(state, key, len(reply.path) - 1, pending.latency_ns(state.now_ns), pending.envelope.trace)


def _instance_of(pending: PendingRequest, reply: ReplyFrame) -> str:
    """Return the instance that has answered, or the local one that has failed to. Empty if none is known."""
    if reply.instance or reply.is_from_handler:
        return reply.instance or reply.where
    attempt = pending.attempt_to(HERE)
    return "" if attempt is None else attempt.instance or reply.where


def counted_code(code: str) -> str:
    """Return the code under which an error counts."""
    return code if code in _OUTCOMES else HANDLER_FAILED.code


def count_call(state: NodeState, key: CallKey, hops: int, latency_ns: int, trace: str = "") -> None:
    """Count a call that began at this node. The key has a `counted_code`, which is empty for a success."""
    outcome, counter = _OUTCOMES[key[-1]]
    state.counters[counter] = state.counters.get(counter, 0) + 1
    if state.now_ns >= state.calls.until_ns:
        state.calls.advance(state.now_ns, state.wall_offset_ns)
    state.calls.batch[key].append(latency_ns)
    state.report(RequestDone(key[0], outcome, hops, latency_ns, trace))


def send_back(state: NodeState, to: NodeId, endpoint: Endpoint | None, reply: ReplyFrame | PartFrame) -> None:
    """Send a frame to the node that the request came from: to its address, or else on the request's connection.

    A pool routes to a new member before that one has its `Welcome`, and for a moment after it has declined it. And a
    shortcut may come from any hub. So the sender may be in none of this node's pools.
    """
    if (address := state.address_of(to)) is not None:
        endpoint = endpoint_of(address, "routing")
    if endpoint is not None:
        state.send_to((endpoint,), REQUEST_CHANNEL, "routing", reply)


def no_room(request_id: str, where: NodeId) -> ReplyFrame:
    """Return the error that replaces a dropped reply. It copies nothing from that reply, so it is always short."""
    return refusal(request_id, (where,), where, REPLY_DROPPED, REPLY_DROPPED.when)


def size_of(reply: ReplyFrame) -> int:
    """Return the approximate size of a reply in bytes."""
    texts = len(reply.id) + len(reply.message) + sum(map(len, reply.path))
    return len(reply.payload) + len(reply.headers) + texts + OVERHEAD_BYTES
