"""Requests and replies between nodes, on `REQUEST_CHANNEL` of the routing plane, always by stream."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_client.wire.frames import ErrorText, Path
from mpreg_core.contracts.router import Policy
from mpreg_core.ids import PoolTier
from mpreg_core.limits import PATH_NODES_MAX
from mpreg_core.names import Name


class RequestFrame(Struct, frozen=True, array_like=True, tag=1, kw_only=True, gc=False):
    """A request on its way.

    `id` is unique in the federation and stays the same over all hops. `path` are the nodes visited, the caller first.
    `hops_left` and `budget_ms` are what may still be spent. `node`, `cluster`, `hub` and `region` narrow the target;
    `climb` asks for the nearest member of the global or regional pool above instead. After `hedge_ms` without an answer
    the node that knows the places sends an idempotent one to another as well, 0 = never. `other_way` marks that second
    one: a node that has the request already refuses it, for it is to end at another place. `client` is the client of
    the first node that asked, by its name. `trace` is the caller's `traceparent` (W3C Trace Context), empty = no trace.
    `served_in` is the region to try first: by the service's failover policy, or the caller's own. None = the region of
    the hub that gets the request. `zone` is the zone to try first. `beyond_pool`: a local hub has given the instances
    in its regional pool their share, and this request is for those beyond. `is_retry`: a handler has failed it already.
    """

    id: Name
    service: Name
    payload: bytes
    path: Path
    hops_left: int
    budget_ms: int
    idempotent: bool = False
    node: Name | None = None
    cluster: Name | None = None
    hub: Name | None = None
    region: Name | None = None
    climb: PoolTier | None = None
    policy: Policy = "optimal"
    hedge_ms: int = 0
    other_way: bool = False
    client: Name = ""
    trace: Name = ""
    served_in: Name | None = None
    zone: Name = ""
    beyond_pool: bool = False
    is_retry: bool = False


class Hop(Struct, frozen=True, array_like=True, gc=False):
    """What a node noted of a request that it had. Times are in microseconds.

    `stay_us` is the time from the coming of the request to its answer. `before_us` is the part of it until the request
    went on, or to a handler: before, it waited for a way, or another way failed. `requests` is how many others were at
    the node when the answer came, and `lag_us` how late its event loop was. `to` is the node that it went to last.
    """

    node: Name
    stay_us: int
    before_us: int
    requests: int = 0
    lag_us: int = 0
    to: Name = ""


class ReplyFrame(Struct, frozen=True, array_like=True, tag=2, kw_only=True, gc=False):
    """The outcome, walking the path back. `code` is empty for a success, else an error's code.

    `where` is the node that served or gave up. `delivered` tells whether the request may have taken effect, as
    `endings.py` says. A node that is overloaded says after how long another try makes sense.
    `instance` is the client or the registered cluster that answered for `where`. `hops` has notes, the last node's
    first, if somebody follows the request or if it is slow. `was_retried`: a node has tried a second instance, or had
    no retry budget left, so the nodes before must not try again.
    """

    id: Name
    code: Name
    payload: bytes
    where: Name
    path: Path
    message: ErrorText = ""
    delivered: bool = False
    retry_after_ms: int = 0
    instance: Name = ""
    hops: Annotated[tuple[Hop, ...], Meta(max_length=PATH_NODES_MAX)] = ()
    was_retried: bool = False


class CancelFrame(Struct, frozen=True, array_like=True, tag=3):
    """Whoever handed a request on waits for it no longer: stop working for it. It walks the request's way."""

    id: Name
