"""The way of a request from node to node, as programs see it."""

from msgspec import Struct


class HopView(Struct, frozen=True):
    """A node on the way of a request.

    - `way_seconds`: how long the request and its answer were between the node before and this one.
    - `here_seconds`: how long they were at this node. At the last node, this is the time of the handler.
    - `requests`: how many other requests the node had when the answer came.
    - `lag_seconds`: how late the event loop of the node was.

    If the node did not tell, because the request was quick there, all but `way_seconds` is None.
    """

    node: str
    way_seconds: float | None
    here_seconds: float | None = None
    requests: int | None = None
    lag_seconds: float | None = None


class TraceView(Struct, frozen=True):
    """A request that began at this node, and how long it was at each hop, from here to `where` it ended.

    `at` is the wall-clock time, in seconds, when it began. `outcome` is `ok` or the code of an error, which `message`
    explains. `instance` is the client or the registered cluster that answered for the last node. `times` is how many
    requests ended like this one since the last one that was kept. `trace_id` is as in the log; it is empty if nobody
    followed the request.
    """

    service: str
    at: float
    outcome: str
    message: str
    where: str
    instance: str
    seconds: float
    hops: list[HopView]
    times: int = 1
    trace_id: str = ""
