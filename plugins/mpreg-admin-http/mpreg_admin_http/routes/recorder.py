"""The route that streams a recording of a node's latest minutes, from the plugin `mpreg-recorder`."""

from typing import Any

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import Input, Nothing


class RecordingQuery(Input, frozen=True):
    """`node` may be any node of the federation. By default, it is the one that is asked."""

    node: str = ""


async def recording(call: Call[RecordingQuery, Nothing]) -> EventStream:
    recorder: Any = call.node.feature("recorder")
    node = call.query.node

    async def source(sink: Sink) -> None:
        async for line in recorder.recording_of(node):
            await sink.open()
            await sink.write(frame(line.encode()))

    return call.stream(source)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/admin/recording", role="admin", handler=recording, query=RecordingQuery, body=Nothing,
        response=str, stream=True, resumes=False,
        summary="A recording of the node's inputs in the last minutes. Each event is a line of the file.",
        rule=BUILT_IN_ONLY,
    ),
)  # fmt: skip
