"""Support for the plugins and programs of earlier releases. `aliases.py` has their import paths.

An old transport is made by `create(options)`, or by `create_secure(options, tls)` if the node has certificates. It
admits only nodes, except on the routing plane, where it reports each peer by `FrameSink.on_identified`. The adapter
turns these reports into the `identity` of `FrameSink.on_frames`, so current transports pay nothing for them.
"""

import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.transport import FrameSink, Transport
from mpreg_core.ids import Lane, Plane
from mpreg_core.names import Endpoint
from mpreg_core.signatures import signature_of

if TYPE_CHECKING:
    from anyio.abc import TaskStatus

UNNAMED_NODE = Identity("node ", "admin", is_node=True)
"""A peer that the transport has verified as a node, without reporting which one. Its `node` is empty."""


def takes_no_context(create: Callable[..., object]) -> bool:
    """Return True for `create(options)`, perhaps with optional arguments; False for `create(context, options)`."""
    try:
        parameters = signature_of(create).parameters.values()
    except TypeError, ValueError:
        return False
    positional = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    if len(positional) < 2:
        return len(positional) == 1 and all(each.kind != each.VAR_POSITIONAL for each in parameters)
    first, second = positional[:2]
    return second.default is not second.empty and first.name != "context" and second.name != "options"


class LegacySecureTransport:
    """A transport from `create_secure`. All but `serve` is the transport's own."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    async def serve(
        self, listen: Mapping[Plane, Endpoint], sink: FrameSink, *, task_status: "TaskStatus[Mapping[Plane, Endpoint]]"
    ) -> None:
        identifying: Any = IdentifyingSink(sink)
        await self._transport.serve(listen, identifying, task_status=task_status)


class IdentifyingSink:
    """A `FrameSink` that adds the peer's identity to the frames of a stream."""

    def __init__(self, sink: FrameSink) -> None:
        self._sink = sink
        self._identities: dict[Endpoint, Identity | None] = {}  # of the open inbound connections of the routing plane

    def __getattr__(self, name: str) -> Any:
        return getattr(self._sink, name)

    def on_identified(self, source: Endpoint, identity: Identity | None) -> None:
        self._identities[source] = identity

    def on_frames(self, plane: Plane, source: Endpoint, frames: Sequence[bytes], lane: Lane = "stream") -> None:
        identity = None
        if lane == "stream":
            identity = self._identities.get(source) if plane == "routing" else UNNAMED_NODE
        self._sink.on_frames(plane, source, frames, lane, identity)

    def on_closed(self, source: Endpoint) -> None:
        self._identities.pop(source, None)
        self._sink.on_closed(source)


def warn_renamed(old: str, new: str) -> None:
    """Warn the caller of a deprecated method of `NodeApi`."""
    # The caller is above this function, the method, and the wrapper of `explains_wrong_calls`.
    warnings.warn(f"NodeApi.{old} is deprecated: use NodeApi.{new}", DeprecationWarning, stacklevel=4)
