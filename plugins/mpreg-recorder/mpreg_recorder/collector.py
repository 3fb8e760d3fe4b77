"""Fetches the recording of another node, for an admin.

Any client may send a request to a node's service, but a recording has secrets. So the recorded node first calls back
the requesting node with its ticket, to check that an admin wants the recording there. Then the file is read in chunks.

The recorded node trusts only hubs of its own tier or above. Otherwise a compromised node could read what the hubs have
received.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from secrets import token_hex
from tempfile import TemporaryFile
from typing import Any

import anyio

from mpreg_client.wire.opaque import HEAD_BYTES, frame_chunk
from mpreg_core import TIERS, ForbiddenError, HandlerError, Json, NodeId, NoRouteError, NotFoundError, Request, Tier
from mpreg_node import FeatureAccess

IS_WANTED, BEGIN, READ = "mpreg.recorder.is-wanted", "mpreg.recorder.begin", "mpreg.recorder.read"

BEGIN_S = 60.0
"""Time limit for a node to write the file. It may have to finish a snapshot first."""

PART_BYTES = 256 * 1024

LINE_BYTES_MAX = 32 * 1024 * 1024
RECORDING_BYTES_MAX = 2 * 1024 * 1024 * 1024
"""Limit on another node's recording. A compromised node could otherwise fill this node's memory."""

Recording = Callable[[], AsyncIterator[str]]


class Collector:
    """Client and server of the transfer, at each node. It serves one file at a time."""

    def __init__(self, access: FeatureAccess, recording: Recording) -> None:
        self._node = access.node
        self._request = access.node.request
        self._recording = recording
        self._wanted: set[str] = set()
        self._ticket = ""
        self._file: Any = None
        access.serve(IS_WANTED, self._is_wanted)
        access.serve(BEGIN, self._begin)
        access.serve(READ, self._read)

    async def lines_of(self, node: NodeId) -> AsyncIterator[str]:
        """Yield the recording of another node. Raises `NotFoundError`, or the error of a request to that node."""
        ticket, begin, rest = token_hex(), 0, b""
        self._wanted.add(ticket)
        try:
            await self._request(BEGIN, ticket, target=node, timeout=BEGIN_S)
            while part := (await self._request(READ, [ticket, begin], target=node, idempotent=True)).payload:
                content = part[HEAD_BYTES:]
                begin += len(content)
                *lines, rest = (rest + content).split(b"\n")
                if len(rest) > LINE_BYTES_MAX or begin > RECORDING_BYTES_MAX:
                    raise HandlerError(f"{node} exceeds the size limit of a recording", where=node)
                for line in lines:
                    yield line.decode()
        except NoRouteError as error:
            if begin or not error.definite or node in self._tiers():
                raise
            message = f"this node knows no live node {node!r}: `mpreg members --federation` lists the nodes"
            raise NotFoundError(message) from None
        finally:
            self._wanted.discard(ticket)

    async def _is_wanted(self, request: Request) -> Json:
        return request.payload in self._wanted

    async def _begin(self, request: Request) -> Json:
        """Check the caller, and write the recording to a temporary file."""
        if not self._trusts(request.caller):
            message = "a node gives its recording only to hubs of its own tier or above: run `mpreg record save` there"
            raise ForbiddenError(message)
        ticket = str(request.payload)
        answer = await self._request(IS_WANTED, ticket, target=request.caller, idempotent=True)
        if answer.payload is not True:
            raise ForbiddenError(
                "a recording contains secrets: only an admin may fetch it, with `mpreg record collect`"
            )
        file = TemporaryFile()  # noqa: SIM115 - it stays until the other node has read it
        async with aclosing(self._recording()) as lines:  # type: ignore[type-var]
            async for line in lines:
                await anyio.to_thread.run_sync(file.write, f"{line}\n".encode())
        self._close()
        self._ticket, self._file = ticket, file
        return None

    def _tiers(self) -> dict[NodeId, Tier]:
        """Return the tier of each hub and member that this node knows."""
        hubs = {hub.id: hub.tier for hub in self._node.hubs()}
        return hubs | {each.member.id: each.member.tier for each in self._node.members()}

    def _trusts(self, caller: NodeId) -> bool:
        tier = self._tiers().get(caller, "cluster")
        return tier != "cluster" and TIERS.index(tier) <= TIERS.index(self._node.status().node.hub_tier)

    async def _read(self, request: Request) -> bytes:
        """Return a chunk of the file. At its end, return no bytes and delete the file."""
        ticket, begin = request.payload
        if self._file is None or ticket != self._ticket:
            raise ForbiddenError("this node has no recording for that ticket: collect it again")
        self._file.seek(begin)
        content: bytes = self._file.read(PART_BYTES)
        if not content:
            self._close()
            return b""
        return frame_chunk(content)

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None
