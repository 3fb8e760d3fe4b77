"""The node's life cycle, as in a rolling update: drain, resume, shut down."""

from collections.abc import Awaitable, Callable

from mpreg_admin_http.call import Call
from mpreg_admin_http.messages import DrainAnswer, Nothing, StateAnswer
from mpreg_admin_http.route import AnyRoute, Route
from mpreg_core import Reloaded


async def drain(call: Call[Nothing, Nothing]) -> StateAnswer:
    return await _launched(call, call.node.drain)


async def remaining(call: Call[Nothing, Nothing]) -> DrainAnswer:
    return DrainAnswer(call.node.status().node.state, call.node.remaining())


async def resume(call: Call[Nothing, Nothing]) -> StateAnswer:
    return await _launched(call, call.node.resume)


async def shutdown(call: Call[Nothing, Nothing]) -> StateAnswer:
    return await _launched(call, call.node.shutdown)


async def reload(call: Call[Nothing, Nothing]) -> Reloaded:
    return await call.node.reload()


async def _launched(call: Call[Nothing, Nothing], command: Callable[[], Awaitable[None]]) -> StateAnswer:
    await call.backend.launch(command)
    return StateAnswer(call.node.status().node.state)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="POST", path="/admin/drain", role="admin", handler=drain, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Drains the node: it finishes its requests, and accepts no new ones.",
    ),
    Route(
        method="GET", path="/api/drain", role="viewer", handler=remaining, query=Nothing, body=Nothing,
        response=DrainAnswer, summary="The work that must finish or move before the node stops. Empty if none is left.",
    ),
    Route(
        method="POST", path="/admin/resume", role="admin", handler=resume, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Undoes a drain.",
    ),
    Route(
        method="POST", path="/admin/shutdown", role="admin", handler=shutdown, query=Nothing, body=Nothing,
        response=StateAnswer, status=202, summary="Drains the node, leaves its pools gracefully, and stops it.",
    ),
    Route(
        method="POST", path="/admin/reload", role="admin", handler=reload, query=Nothing, body=Nothing,
        response=Reloaded, summary="Reloads the configuration. Lists the keys that need a restart, and why.",
    ),
)  # fmt: skip
