"""The hops of a request, as programs see them."""

from msgspec import Struct


class HopView(Struct, frozen=True):
    """One hop on the route of a request."""

    node: str
    way_seconds: float | None
    here_seconds: float | None = None
    requests: int | None = None
    lag_seconds: float | None = None


class TraceView(Struct, frozen=True):
    """A request that began at this node, and how long it was at each hop, from here to `where` it ended.

    `at` is the wall-clock time, in seconds, when it began. `outcome` is `ok` or the code of an error, which `message`
    explains. `instance` is the client or the registered application that answered for the last node. `times` is how
    many requests ended like this one since the last one that was kept. `trace_id` is as in the log; it is empty if
    the request was not traced.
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
