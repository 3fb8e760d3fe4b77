"""The transport `nats`: each node subscribes to its own addresses, and publishes to those of others."""

import asyncio
import os
import random
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

import anyio
from anyio.abc import TaskStatus
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.errors import NoRespondersError

from mpreg_core import (
    FRAME_BYTES_MAX,
    Endpoint,
    Framer,
    FrameSink,
    PayloadTooLargeError,
    Plane,
    TransportContext,
    TransportError,
    Trouble,
)
from mpreg_transport_nats.link import CONNECT_S, CONNECTION_ERRORS, Link
from mpreg_transport_nats.options import NatsOptions
from mpreg_transport_nats.peers import WINDOW_BYTES, Peer, pieces
from mpreg_transport_nats.subjects import (
    ABSENT,
    ACK,
    CLAIM,
    DATAGRAM,
    ECHO,
    MORE,
    STREAM,
    address_of,
    subject_of,
    token_of,
)

ACK_TIMEOUT_S = 10.0
"""A peer that takes longer to acknowledge a message is unreachable."""

CLAIM_S = 0.5
PEERS_MAX = 20_000
PARTIAL_FRAMES_MAX = 64
"""Maximum number of senders with a partial frame. The frame of the oldest is dropped."""

PENDING_BYTES_MAX = 1024 * 1024
"""Limit on bytes buffered for the server. Above it, datagrams are dropped and streams wait."""


class NatsTransport:
    """Implements `mpreg_core.Transport`, on asyncio."""

    def __init__(self, context: TransportContext, options: NatsOptions) -> None:
        self._base = f"{options.prefix}.{token_of(context.federation)}"
        self._options = options
        self._node = context.node
        self._own: Mapping[Plane, Endpoint] = {}
        self._home = Endpoint("", 0)  # the first of these; it stands for the node
        self._run_id = os.urandom(16)
        self._link: Link | None = None
        self._sink: FrameSink  # there while it serves
        self._peers: dict[tuple[Endpoint, Plane], Peer] = {}
        self._partial_frames: dict[tuple[Endpoint, Plane], Framer] = {}
        self._reported_at: dict[tuple[Endpoint, Trouble], float] = {}
        self._counts: defaultdict[str, int] = defaultdict(int)
        self._closed = asyncio.Event()
        self._echoed = asyncio.Event()

    async def serve(
        self,
        listen: Mapping[Plane, Endpoint],
        sink: FrameSink,
        *,
        task_status: TaskStatus[Mapping[Plane, Endpoint]] = anyio.TASK_STATUS_IGNORED,
    ) -> None:
        """See `mpreg_core.Transport`. If no server answers, it starts all the same, and tells the sink."""
        self._sink = sink
        self._own = {
            plane: endpoint if endpoint.port else endpoint._replace(port=random.randrange(10_000, 65_536))
            for plane, endpoint in listen.items()
        }
        self._home = next(iter(self._own.values()))
        inbox = subject_of(self._base, self._home, self._home, "inbox")
        link = Link(
            self._options,
            f"mpreg {self._node}",
            inbox,
            self._listen,
            self._check_echo,
            self._on_link,
            self._report_link,
        )
        self._link = link
        async with anyio.create_task_group() as tasks:
            tried = asyncio.Event()
            tasks.start_soon(link.maintain, tried)
            await tried.wait()
            task_status.started(self._own)
            await self._closed.wait()
            await link.close()
            tasks.cancel_scope.cancel()

    async def _listen(self, client: Client) -> list[Subscription]:
        """Listen on a new connection. Raises `ConnectionRefusedError` if it is of no use."""
        try:
            holder = await client.request(subject_of(self._base, self._home, self._home, CLAIM), timeout=CLAIM_S)
            if holder.data != self._run_id:
                raise ConnectionRefusedError(f"another node has the address {self._home}: set network.advertise_host")
        except NoRespondersError, TimeoutError:
            pass
        below = {plane: subject_of(self._base, own, own, "").rsplit(".", 2)[0] for plane, own in self._own.items()}
        return [await client.subscribe(f"{token}.>", cb=partial(self._read, plane)) for plane, token in below.items()]

    async def _check_echo(self, client: Client) -> None:
        """Raise `ConnectionRefusedError` if a message to this node does not arrive: a `deny` rule sends no error."""
        subject = subject_of(self._base, self._home, self._home, ECHO)
        self._echoed.clear()
        await client.publish(subject)
        with anyio.move_on_after(CONNECT_S):
            await self._echoed.wait()
        if not self._echoed.is_set():
            why = f"a message to this node's own subject {subject} does not arrive: check the user's permissions"
            raise ConnectionRefusedError(why)

    def _on_link(self) -> None:
        assert self._link is not None
        for peer in self._peers.values():
            peer.settle(self._link.failure or "reconnected to the server")
        self._partial_frames.clear()
        self._report_link()

    def _report_link(self) -> None:
        link = self._link
        assert link is not None
        self._sink.on_link(link.client is not None and not link.denied, link.failure or link.denied)

    # in

    async def _read(self, plane: Plane, message: Msg) -> None:
        *_, token, kind = message.subject.rsplit(".", 2)
        try:
            source = address_of(token)
        except ValueError:
            return
        if kind in (STREAM, MORE):
            self._take(plane, source, message.data, is_new=kind == STREAM)
            if message.reply.endswith(ACK):
                await message.respond(b"")
        elif kind == DATAGRAM:
            self._counts["frames_in"] += 1
            self._counts["bytes_in"] += len(message.data)
            self._sink.on_frames(plane, source, [message.data], "datagram")
        elif kind in (ACK, ABSENT):
            is_absent = bool(message.headers)  # from a server: "503", no responders
            if is_absent:
                self._report_evidence(source, "absent")
            peer = self._peers.get((source, plane))
            if peer is not None and kind == ACK:
                peer.settle("no responders" if is_absent else "")
            elif peer is not None:
                peer.is_reachable = False
        elif kind == CLAIM:
            await message.respond(self._run_id)
        elif kind == ECHO:
            self._echoed.set()

    def _take(self, plane: Plane, source: Endpoint, data: bytes, *, is_new: bool) -> None:
        partial_frame = self._partial_frames.pop((source, plane), None)
        framer = Framer() if is_new else partial_frame
        if framer is None or (is_new and partial_frame is not None):
            self._counts["dropped_truncated"] += 1
            self._sink.on_dropped(plane, "truncated", source, 1)
        if framer is None:
            return
        frames = framer.feed(data)
        self._counts["frames_in"] += len(frames)
        self._counts["bytes_in"] += len(data)
        if frames:
            self._sink.on_frames(plane, source, frames, "stream")
        if framer.fault:
            self._counts[f"dropped_{framer.fault}"] += 1
            self._sink.on_dropped(plane, framer.fault, source, 1)
        elif framer.pending_bytes:
            if len(self._partial_frames) >= PARTIAL_FRAMES_MAX:
                del self._partial_frames[next(iter(self._partial_frames))]
            self._partial_frames[source, plane] = framer

    # out

    def cast(self, to: Endpoint, plane: Plane, frame: bytes) -> None:
        """See `mpreg_core.Transport`."""
        peer = self._peer(to, plane)
        is_sent = self._publish(peer.subject(DATAGRAM), frame, peer.reply_subject(needs_ack=False))
        self._counts["frames_out" if is_sent else "dropped_out"] += 1

    def send_now(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> bool:
        """See `mpreg_core.Transport`."""
        peer = self._peers.get((to, plane))
        if peer is None or not peer.is_reachable or peer.lock.locked():
            return False
        if peer.unacked_bytes + sum(map(len, frames)) > WINDOW_BYTES:
            return False
        first, *more = pieces(frames, self._piece_bytes())
        if more or not self._publish(peer.subject(STREAM), first[1], peer.reply_subject(needs_ack=False)):
            return False
        peer.unacked_bytes += len(first[1])
        self._counts["frames_out"] += len(frames)
        return True

    async def send(self, to: Endpoint, plane: Plane, frames: Sequence[bytes]) -> None:
        """See `mpreg_core.Transport`."""
        for frame in frames:
            if not 0 < len(frame) <= FRAME_BYTES_MAX:
                raise PayloadTooLargeError(f"expected 1 to {FRAME_BYTES_MAX} bytes, got {len(frame)}", where=str(to))
        peer = self._peer(to, plane)
        async with peer.lock:
            for kind, piece in pieces(frames, self._piece_bytes()):
                await self._send(to, peer, kind, piece)
        self._counts["frames_out"] += len(frames)

    async def _send(self, to: Endpoint, peer: Peer, kind: str, piece: bytes) -> None:
        """Send one message. Wait for an ack if it is the first, or if the window is full."""
        client = self._link.client if self._link is not None else None
        if client is None:
            failure = self._link.failure if self._link is not None else "the transport does not serve yet"
            raise TransportError(f"no connection to NATS: {failure}", where=str(to))
        needs_ack = not peer.is_reachable or peer.unacked_bytes + len(piece) > WINDOW_BYTES
        peer.ack = asyncio.get_running_loop().create_future() if needs_ack else None
        try:
            await client.publish(peer.subject(kind), piece, peer.reply_subject(needs_ack=needs_ack))
            self._counts["bytes_out"] += len(piece)
            peer.unacked_bytes += len(piece)
            failure = await asyncio.wait_for(peer.ack, ACK_TIMEOUT_S) if peer.ack is not None else ""
        except TimeoutError:
            peer.is_reachable = False
            self._report_evidence(to, "unreachable")
            raise TransportError(f"no answer in {ACK_TIMEOUT_S:g} s", where=str(to)) from None
        except CONNECTION_ERRORS as error:
            raise TransportError(str(error), where=str(to)) from error
        finally:
            peer.ack = None
        if failure:
            raise TransportError(failure, where=str(to))

    def _peer(self, to: Endpoint, plane: Plane) -> Peer:
        peer = self._peers.get((to, plane))
        if peer is None:
            if len(self._peers) >= PEERS_MAX:
                del self._peers[next(iter(self._peers))]
            peer = self._peers[to, plane] = Peer(self._base, to, self._own.get(plane, self._home))
        return peer

    def _piece_bytes(self) -> int:
        client = self._link.client if self._link is not None else None
        return client.max_payload if client is not None else FRAME_BYTES_MAX

    def _publish(self, subject: str, payload: bytes, reply: str) -> bool:
        """Publish without waiting, or return False. nats-py suspends only on a full buffer, so one step suffices."""
        client = self._link.client if self._link is not None else None
        if client is None or client.pending_data_size + len(payload) > PENDING_BYTES_MAX:
            return False
        step = client.publish(subject, payload, reply)
        try:
            step.send(None)
        except StopIteration:
            self._counts["bytes_out"] += len(payload)
            return True
        except CONNECTION_ERRORS:  # it breaks just now, or the server takes no message of this size
            return False
        step.close()
        return True

    def _report_evidence(self, peer: Endpoint, evidence: Trouble) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._reported_at.get((peer, evidence), -1.0) < 1:
            return
        if len(self._reported_at) >= PEERS_MAX:
            self._reported_at.clear()
        self._reported_at[peer, evidence] = now
        self._counts[f"evidence_{evidence}"] += 1
        self._sink.on_evidence(peer, evidence)

    async def close(self) -> None:
        """See `mpreg_core.Transport`."""
        self._closed.set()
        if self._link is not None:
            await self._link.close()

    def stats(self) -> Mapping[str, int]:
        """See `mpreg_core.Transport`."""
        link = self._link
        dropped = {"dropped_slow_consumer": link.dropped} if link is not None and link.dropped else {}
        return {**self._counts, **dropped, "connections_open": int(link is not None and link.client is not None)}
