"""The node's life cycle, as in a rolling update: drain, resume, shut down. And the removal of a dead node."""

from collections.abc import Awaitable, Callable
from typing import Any

from msgspec import Struct

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY
from mpreg_admin_http.messages import DrainAnswer, Input, Name, Nothing, StateAnswer
from mpreg_core import ConflictError, Reloaded


class ForceLeaveBody(Input, frozen=True):
    """The id of a failed member of one of this node's pools."""

    node: Name


class ForceLeaveAnswer(Struct, frozen=True):
    """`voters`: those of each pool that had the node. If it is still among them, that pool has not removed it yet."""

    node: str
    voters: dict[str, list[str]]


async def drain(call: Call[Nothing, Nothing]) -> StateAnswer:
    return await _launched(call, call.node.drain)


async def remaining(call: Call[Nothing, Nothing]) -> DrainAnswer:
    return DrainAnswer(call.node.status().node.state, call.node.remaining())


async def resume(call: Call[Nothing, Nothing]) -> StateAnswer:
    async def undo_drain() -> None:
        await call.node.resume()
        if (node := call.node.status().node).state == "draining":
            raise ConflictError("a shutdown cannot be undone: start the node again when it has ended", where=node.id)

    return await _launched(call, undo_drain)


async def shutdown(call: Call[Nothing, Nothing]) -> StateAnswer:
    return await _launched(call, call.node.shutdown)


async def reload(call: Call[Nothing, Nothing]) -> Reloaded:
    return await call.node.reload()


async def force_leave(call: Call[Nothing, ForceLeaveBody]) -> ForceLeaveAnswer:
    operations: Any = call.node.feature("operations")
    return ForceLeaveAnswer(call.body.node, await operations.force_leave(call.body.node))


async def _launched(call: Call[Nothing, Nothing], command: Callable[[], Awaitable[None]]) -> StateAnswer:
    await call.backend.launch(command)
    return StateAnswer(call.node.status().node.state)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="POST", path="/admin/drain", role="admin", handler=drain, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Drains the node: it finishes its requests, and accepts no new ones.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="GET", path="/api/drain", role="viewer", handler=remaining, query=Nothing, body=Nothing,
        response=DrainAnswer, summary="The work that must finish or move before the node stops. Empty if none is left.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/resume", role="admin", handler=resume, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Undoes a drain.", rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/shutdown", role="admin", handler=shutdown, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Drains the node, leaves its pools gracefully, and stops it.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/reload", role="admin", handler=reload, query=Nothing, body=Nothing,
        response=Reloaded, summary="Reloads the configuration. Lists the keys that need a restart, and why.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/admin/force-leave", role="admin", handler=force_leave, query=Nothing, body=ForceLeaveBody,
        response=ForceLeaveAnswer, summary="Removes a dead node from its pools and their voters. 409: it is alive.",
        rule=BUILT_IN_ONLY,
    ),
)  # fmt: skip
