"""Transports on a thin link: small frames beside bulk, in real time.

A TCP relay on loopback has the link's delay and bandwidth, so this needs no root. It loses nothing, and the sender's
congestion control does not see the delay.
"""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf

import anyio
from anyio.abc import ObjectReceiveStream, SocketAttribute, SocketStream, TaskStatus

from mpreg_core import Endpoint, Flow, Plane
from mpreg_core.frames.codec import encode_frame
from mpreg_testkit.conformance.report import Figure, NotApplicableError
from mpreg_testkit.conformance.subject import Subject
from mpreg_testkit.conformance.thin_link import BYTES_PER_S, GIVE_UP_S, PAYLOAD_BYTES, ROUND_TRIP_S, transfer_figures
from mpreg_testkit.conformance.transport_checks import HOST, Sink, serving, until

FRAME_BYTES = 50_000
READ_BYTES = 8 * 1024
SMALL_EVERY_S, POLL_S = 0.1, 0.005

SLACK_S = 0.02
"""The relay reads so far ahead of the link, so that a late timer does not leave the link idle."""

BESIDE: dict[Plane, str] = {"routing": "the same plane", "membership": "another plane"}
_ENDED = (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError)


class SinkWithFlows(Sink):
    """Implements `FlowSink`: small frames may overtake bulk."""

    def flow_of(self, frame: bytes) -> Flow:
        return Flow("bulk", kind="part") if len(frame) == FRAME_BYTES else Flow()

    def on_unsent(self, to: Endpoint, frames: Sequence[bytes], why: str) -> None:
        self.dropped += len(frames)


class Relay:
    """Forwards TCP connections. Those of one direction take turns at the bandwidth. `sent_bytes` has passed."""

    def __init__(self) -> None:
        self.sent_bytes = 0
        self._free_s = [0.0, 0.0]  # by direction

    async def serve(self, to: Endpoint, *, task_status: TaskStatus[Endpoint]) -> None:
        """Listen at a free port, and forward to an endpoint."""
        async with await anyio.create_tcp_listener(local_host=HOST) as listener:
            listener.extra(SocketAttribute.raw_socket).setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * READ_BYTES)
            task_status.started(Endpoint(HOST, listener.extra(SocketAttribute.local_port)))
            await listener.serve(partial(self._forward, to))

    async def _forward(self, to: Endpoint, near: SocketStream) -> None:
        async with near, await anyio.connect_tcp(to.host, to.port) as far, anyio.create_task_group() as tasks:
            tasks.start_soon(self._carry, 0, near, far)
            tasks.start_soon(self._carry, 1, far, near)

    async def _carry(self, direction: int, source: SocketStream, target: SocketStream) -> None:
        entrance, line = anyio.create_memory_object_stream[tuple[float, bytes]](inf)  # the bandwidth bounds it
        async with line, anyio.create_task_group() as tasks:
            tasks.start_soon(self._deliver, line, target)
            with entrance, suppress(*_ENDED):
                while data := await source.receive(READ_BYTES):
                    sent_s = max(self._free_s[direction], anyio.current_time()) + len(data) / BYTES_PER_S
                    self._free_s[direction] = sent_s
                    self.sent_bytes += len(data)
                    entrance.send_nowait((sent_s + ROUND_TRIP_S / 2, data))
                    await anyio.sleep_until(sent_s - SLACK_S)

    async def _deliver(self, line: ObjectReceiveStream[tuple[float, bytes]], target: SocketStream) -> None:
        with suppress(*_ENDED):
            async for due_s, data in line:
                await anyio.sleep_until(due_s)
                await target.send(data)
            await target.send_eof()


def transport_figures(subject: Subject) -> list[Figure]:
    """Measure bulk on one plane, and the delay of small frames that are sent beside it."""
    if not getattr(subject.spec, "proves_source", False):
        raise NotApplicableError("it proves no source, so it may have no ports to relay")
    return anyio.run(_measure, subject)


async def _measure(subject: Subject) -> list[Figure]:
    relay, arrived_bytes = Relay(), 0
    sent_s: dict[tuple[Plane, bytes], float] = {}
    delays_s: dict[Plane, list[float]] = {plane: [] for plane in BESIDE}
    async with (
        serving(subject, sink=SinkWithFlows()) as (sender, _, _),
        serving(subject, sink=SinkWithFlows()) as (_, sink, bound),
        anyio.create_task_group() as tasks,
    ):
        to = {plane: await tasks.start(relay.serve, bound[plane]) for plane in BESIDE}
        turns = {plane: anyio.Lock() for plane in BESIDE}  # a node has one writer for each

        async def send(plane: Plane, frame: bytes) -> None:
            async with turns[plane]:
                await sender.send(to[plane], plane, [frame])

        async def send_bulk() -> None:
            for _ in range(PAYLOAD_BYTES // FRAME_BYTES):
                await send("routing", os.urandom(FRAME_BYTES))

        await send("routing", encode_frame(0, "kit", b"\0"))  # the connection is in use before bulk comes
        await until(lambda: bool(sink.frames), "a frame passes the relay")
        await anyio.sleep(ROUND_TRIP_S)
        sink.frames.clear()
        tasks.start_soon(send_bulk)
        began_s = small_s = now_s = anyio.current_time()
        while arrived_bytes < PAYLOAD_BYTES and now_s < began_s + GIVE_UP_S:
            for plane in BESIDE if now_s >= small_s else ():
                sent_s[plane, frame := b"%f" % now_s], small_s = now_s, now_s + SMALL_EVERY_S
                tasks.start_soon(send, plane, frame)
            await anyio.sleep(POLL_S)
            now_s, frames, sink.frames = anyio.current_time(), sink.frames, []
            for plane, frame in frames:
                if len(frame) == FRAME_BYTES:
                    arrived_bytes += len(frame)
                else:
                    delays_s[plane].append(now_s - sent_s.pop((plane, frame)))
        tasks.cancel_scope.cancel()
    for (plane, _), at_s in sent_s.items():  # still on their way
        delays_s[plane].append(now_s - at_s)
    figures = transfer_figures("bulk", now_s - began_s if arrived_bytes >= PAYLOAD_BYTES else None, relay.sent_bytes)
    for plane, where in BESIDE.items():
        p90_s = sorted(delays_s[plane])[len(delays_s[plane]) * 9 // 10]
        figures.append(Figure(f"p90 delay of small frames on {where}", p90_s, "s", 1.0 if plane == "routing" else 0.2))
    return figures
