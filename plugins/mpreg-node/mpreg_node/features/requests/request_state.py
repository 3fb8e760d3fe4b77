"""State of a request at a node: its attempts and its outcome.

A request stays until it is answered, refused, timed out or cancelled. It has one attempt, at a local handler or a next
hop, or two if it is a hedged request (Dean and Barroso 2013, "The Tail at Scale"). Without a route it may be held, and
the node looks up a route again after a moment.

An attempt is open until it returns the reply or fails: the next hop refuses the request or is lost, or no handler
started. Two rules follow:

- The first reply wins, and only the failure of the last open attempt causes a retry. A request is retried only if it is
  idempotent or certainly no handler started.
- `doubt` is set by the first attempt in which a handler may have started, and stays set. So an error is definite only
  if no attempt can have taken effect. Each `Ending` says whether that is certain.
"""

from collections.abc import Callable

from msgspec import Struct

from mpreg_client.shortcuts.flow import is_refusal
from mpreg_client.wire.outcomes import Ending
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import ERROR_CHARACTERS_MAX
from mpreg_core.names import Endpoint
from mpreg_node.features.requests.breakers import Backend
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame
from mpreg_node.features.requests.shortcuts import HubFlow, HubUpstream

HERE: NodeId = ""
"""Value of `Attempt.to` for a local handler."""


class Attempt(Struct, frozen=True, gc=False):
    """One open attempt: sent to the next hop `to` in `pool`, or to a handler `HERE`, perhaps of a `cluster` or
    `client`.

    `backend` tracks the destination's health. `expires_ns` is the per-try deadline of a probe, 0 for none.
    `endpoint` is set if `to` may be in none of this node's pools. `flow` and `upstream` are those of a shortcut.
    """

    to: NodeId
    pool: PoolId = ""
    sent_ns: int = 0
    cluster: str = ""
    client: str = ""
    backend: Backend | None = None
    expires_ns: int = 0
    endpoint: Endpoint | None = None
    flow: HubFlow | None = None
    upstream: HubUpstream | None = None

    def release(self) -> None:
        """Remove the attempt from its backend's count of requests in flight."""
        if self.upstream is not None:
            self.upstream.release()
        if self.backend is not None:
            self.backend.active -= 1
            self.backend.is_probed = self.backend.is_probed and self.sent_ns < self.backend.changed_ns


class PendingRequest(Struct):
    """A request in flight at this node. Times are on the monotonic clock."""

    frame: RequestFrame
    deadline_ns: int
    started_ns: int
    previous: NodeId | None
    """The previous hop, which waits for the reply. None if the request began here."""
    answer: Callable[["Outcome"], None] | None
    """Callback of the local caller. None if there is a previous hop."""
    host: str = ""
    """Source host, for admission control. Empty for this node's own program."""
    endpoint: Endpoint | None = None
    """Remote end of the connection on which `previous` sent it."""
    attempts: tuple[Attempt, ...] = ()
    """Open attempts: none while held, two while hedged."""
    tried: frozenset[NodeId] = frozenset()
    """Next hops and candidate keys tried since the last hold."""
    doubt: str = ""
    """Error of the first attempt that may have run a handler, or empty. Never cleared."""
    hedge_ms: int = 0
    """Hedge delay. 0 if the request is not hedged, or the hedge is spent."""
    hedge_ns: int = 0
    """When to send the hedged request."""
    why: str = ""
    """While held: why there is no route."""
    holds: int = 0
    """Number of times that the request was held."""
    is_known: bool = False
    """True if a known candidate had no route."""
    failed: Attempt | None = None
    """The last attempt that failed since the last hold."""
    error: ReplyFrame | None = None
    """Error of the first handler, kept while another instance is tried."""
    overloads: int = 0
    """Backends that refused it as overloaded."""
    is_transient: bool = False
    """True if a refusal since the last hold said that the route has only just disappeared."""

    @property
    def is_from_shortcut(self) -> bool:
        """True if a client of another hub has sent it here."""
        return self.previous is None and self.frame.hub is not None

    def bounces(self, reply: ReplyFrame) -> bool:
        """Return True if the reply only sends the client back to its own hub, so that it is no outcome yet."""
        return self.is_from_shortcut and bool(reply.code) and is_refusal(reply.code, delivered=reply.delivered)

    def close(self, attempt: Attempt, reply: ReplyFrame) -> bool:
        """Close a failed attempt. Return True if no attempt remains open."""
        attempt.release()
        self.is_transient = self.is_transient or reply.is_transient
        if reply.delivered and not self.doubt:
            self.doubt = reply.message or reply.code
        self.attempts, self.failed = tuple([each for each in self.attempts if each is not attempt]), attempt
        return not self.attempts

    def attempt_to(self, node: NodeId) -> Attempt | None:
        for attempt in self.attempts:
            if attempt.to == node:
                return attempt
        return None

    def refusal(self, where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0) -> ReplyFrame:
        """Return an error reply to this request from the node `where`."""
        return refusal(self.frame.id, self.frame.path, where, ending, message, retry_after_ms)


def refusal(
    request_id: str, path: tuple[NodeId, ...], where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0
) -> ReplyFrame:
    """Return an error reply. The message is truncated to fit the frame."""
    return ReplyFrame(
        id=request_id,
        code=ending.code,
        payload=b"",
        where=where,
        path=path,
        message=message[:ERROR_CHARACTERS_MAX],
        delivered=ending.delivered,
        retry_after_ms=retry_after_ms or ending.retry_after_ms,
    )


class Outcome(Struct, frozen=True):
    """Result for a local caller: the reply and the total duration."""

    reply: ReplyFrame
    duration_ns: int
