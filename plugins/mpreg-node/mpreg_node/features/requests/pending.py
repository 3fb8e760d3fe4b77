"""A request at a node: the ways that it goes, and what its caller gets.

A request is at a node until it is answered or refused, its time is up, or nobody waits for it any more. It goes one
way, to a handler here or to the next node, or two after a hedge (Dean and Barroso 2013, "The Tail at Scale"). If it has
no way, it is held: one may come soon, and the node looks again after a moment.

A way is open until it brings the answer or fails: the next node refuses the request or is lost, or no handler began.
Two rules follow:

- The first answer counts, and only the last way that fails moves the request on. Then the request goes another way, if
  it is idempotent or if certainly no handler began; else it is over.
- `doubt` is set by the first way on which a handler may have begun, and stays set. So an error is definite only if
  no try can have taken effect. `mpreg_client/wire/outcomes.py` says for each ending whether that is certain.
"""

from collections.abc import Callable

from msgspec import Struct

from mpreg_client.wire.outcomes import Ending
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.limits import ERROR_CHARACTERS_MAX
from mpreg_core.names import Endpoint
from mpreg_node.features.requests.breakers import Backend
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame

HERE: NodeId = ""
"""Where a way leads that ends at a handler of this node."""


class Way(Struct, frozen=True, gc=False):
    """An open way of a request: to a neighbour in `pool`, or to a handler `HERE`, maybe in a `cluster` or `client`.

    `backend` keeps account of it. If it is a probe that may be given up, that happens at `expires_ns`.
    """

    to: NodeId
    pool: PoolId = ""
    sent_ns: int = 0
    cluster: str = ""
    client: str = ""
    backend: Backend | None = None
    expires_ns: int = 0

    def release(self) -> None:
        """The request is no longer in flight on this way."""
        if self.backend is not None:
            self.backend.active -= 1
            self.backend.is_probed = self.backend.is_probed and self.sent_ns < self.backend.changed_ns


class Pending(Struct):
    """A request of which this node knows. `previous` is who waits for the reply, or `answer` a caller here.

    `host` is where it came from, empty if this node's own program asks. `endpoint` is the far end of the connection on
    which `previous` sent it.

    If there is no answer `hedge_ms` after it was sent, that is at `hedge_ns`, it goes a second way as well; 0 = never.
    While it is held, `why` says why there is no way; `holds` counts; `is_known` says that it is known where to. `doubt`
    is how a way ended on which a handler may have begun, or empty. `failed` is the last way that failed since a hold.
    `error` is what the first handler raised, while the request is tried at another instance. `overloads` counts the
    backends that were full.
    """

    frame: RequestFrame
    deadline_ns: int
    started_ns: int
    previous: NodeId | None
    answer: Callable[["Outcome"], None] | None
    host: str = ""
    endpoint: Endpoint | None = None
    ways: tuple[Way, ...] = ()
    tried: frozenset[NodeId] = frozenset()
    doubt: str = ""
    hedge_ms: int = 0
    hedge_ns: int = 0
    why: str = ""
    holds: int = 0
    is_known: bool = False
    failed: Way | None = None
    error: ReplyFrame | None = None
    overloads: int = 0

    def close(self, way: Way, reply: ReplyFrame) -> bool:
        """A way failed. True if it was the last one."""
        way.release()
        if reply.delivered and not self.doubt:
            self.doubt = reply.message or reply.code
        self.ways, self.failed = tuple([each for each in self.ways if each is not way]), way
        return not self.ways

    def way_to(self, node: NodeId) -> Way | None:
        for way in self.ways:
            if way.to == node:
                return way
        return None

    def refusal(self, where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0) -> ReplyFrame:
        """The reply that tells of an end without an answer, as of this node."""
        return refusal(self.frame.id, self.frame.path, where, ending, message, retry_after_ms)


def refusal(
    request_id: str, path: tuple[NodeId, ...], where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0
) -> ReplyFrame:
    """The reply that tells of an end without an answer. A message that no frame may carry is cut."""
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
    """What the caller at this node gets."""

    reply: ReplyFrame
    duration_ns: int
