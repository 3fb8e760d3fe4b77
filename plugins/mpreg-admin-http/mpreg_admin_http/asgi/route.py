"""The definition of a route: the one place with its role and rule, and the types of its query, body and response."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Literal, get_args

from msgspec import Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.rules import Rule

Role = Literal["none", "viewer", "operator", "admin"]
"""The least role that may call a route. Each includes the one before. `none`: anybody, authenticated or not."""

Method = Literal["GET", "PUT", "POST", "DELETE"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Route[QueryT: Struct, BodyT: Struct]:
    """A route. `role` has no default, so that it cannot be forgotten. `response` is the type of a successful response.

    A handler returns a record, a `StatusOverride` for another status than `status` (one of `others`), an `EventStream`
    where `stream` is set, or a ready response. A stream that `resumes` continues after the caller's `Last-Event-ID`.
    The handler of a route that `waits` is cancelled if the caller disconnects.

    `rule` is for callers without `role`. Without one they are refused, and a test fails for a route of this package.
    """

    method: Method
    path: str
    role: Role
    handler: Callable[[Call[QueryT, BodyT]], Awaitable[object]]
    query: type[QueryT]
    body: type[BodyT]
    response: object
    summary: str
    status: int = 200
    others: tuple[int, ...] = ()
    stream: bool = False
    resumes: bool = True
    waits: bool = False
    rule: Rule | None = None

    def __post_init__(self) -> None:
        if self.role not in get_args(Role):
            raise ValueError(f"{self.method} {self.path}: expected a role of {get_args(Role)}, got {self.role!r}")


AnyRoute = Route[Any, Any]


@dataclass(frozen=True, slots=True)
class StatusOverride:
    """A handler's result with another status than the route's own."""

    status: int
    content: object
