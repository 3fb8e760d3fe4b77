"""Routes that list the strategies of this node's pools, and swap one in a running pool."""

from typing import Annotated, Literal

from msgspec import Meta, Struct, field, to_builtins

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY
from mpreg_admin_http.messages import Input, Name, Nothing, Timeout
from mpreg_core import Json

SHADOW_S_MAX = 86_400

Swappable = Literal["failure_detector", "gossip", "consensus", "routing", "transport", "balancer"]


class SwapBody(Input, frozen=True):
    """`strategy` is to lead in a pool of this node, with these `options`.

    `dry_run`: only ask all members whether they could run it. If they do not all run it within `timeout` seconds, the
    old strategy stays. `shadow`: the seconds for which the new strategy only runs beside the old one. The next
    swap in the pool ends it.
    """

    pool: Name
    family: Swappable
    strategy: Name
    options: dict[str, Json] = field(default_factory=dict)
    dry_run: bool = False
    timeout: Timeout = 30.0
    shadow: Annotated[float, Meta(ge=0, le=SHADOW_S_MAX)] = 0.0


class SwapAnswer(Struct, frozen=True):
    """`done` is false after a dry run, or if a shadow begins.

    `epoch` counts the swaps of the pool, and `members` is how many follow. Those that are `away` have failed,
    and follow when they return. `shadow` is the id of the shadow that begins.
    """

    pool: str
    family: str
    strategy: str
    epoch: int
    members: int
    done: bool
    away: tuple[str, ...] = ()
    shadow: str = ""


async def strategies(call: Call[Nothing, Nothing]) -> dict[str, Json]:
    swaps = call.node.feature("swap")
    return {"strategies": to_builtins(swaps.all()), "balancers": to_builtins(swaps.balancers())}


async def swap(call: Call[Nothing, SwapBody]) -> SwapAnswer:
    body = call.body
    outcome = await call.node.feature("swap").swap(
        body.pool, body.family, body.strategy, body.options, dry_run=body.dry_run, timeout=body.timeout,
        shadow=body.shadow,
    )  # fmt: skip
    return SwapAnswer(**to_builtins(outcome))


class ShadowQuery(Input, frozen=True):
    """A pool of this node."""

    pool: Name


async def shadow(call: Call[ShadowQuery, Nothing]) -> dict[str, Json]:
    return {"members": [to_builtins(each) for each in await call.node.feature("swap").compare(call.query.pool)]}


class EndQuery(Input, frozen=True):
    """The pool, and the `shadow` that `PUT /admin/strategies` has answered."""

    pool: Name
    shadow: Name


class EndAnswer(Struct, frozen=True):
    """`ended` is false if the shadow had ended already."""

    ended: bool


async def end_shadow(call: Call[EndQuery, Nothing]) -> EndAnswer:
    return EndAnswer(await call.node.feature("swap").end_shadow(call.query.pool, call.query.shadow))


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/strategies", role="viewer", handler=strategies, query=Nothing, body=Nothing,
        response=dict[str, Json],
        summary="The strategies that this node's pools run, and what the node has configured.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/strategies/shadow", role="viewer", handler=shadow, query=ShadowQuery, body=Nothing,
        response=dict[str, Json], summary="The results of a strategy that runs in shadow mode, at each member.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="PUT", path="/admin/strategies", role="admin", handler=swap, query=Nothing, body=SwapBody,
        response=SwapAnswer,
        summary="Changes a strategy of a pool while it serves. 409: a member cannot run it. 503: try again later.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="DELETE", path="/admin/strategies/shadow", role="admin", handler=end_shadow, query=EndQuery,
        body=Nothing, response=EndAnswer, summary="Ends shadow mode early.", rule=BUILT_IN_ONLY,
    ),
)  # fmt: skip
