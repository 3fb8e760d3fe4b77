"""Joins and reads a subflow that this end has dialed. The other end reads it like any connection that it accepts."""

import socket
from collections.abc import Callable

import anyio

from mpreg_core.frames.codec import FrameError
from mpreg_core.frames.framing import Framer, framed
from mpreg_core.frames.records import join_frame
from mpreg_core.sockets.readiness import Readiness
from mpreg_core.sockets.secure import WOULD_BLOCK, receive
from mpreg_core.sockets.subflow import Subflow
from mpreg_core.sockets.writer import StartSoon, Writer


class DialedSubflow:
    """A `subflow`, whose frames are read while `readiness` runs. It `has_joined` once the peer has sent a record.

    `fault` says which invalid record has ended it. Valid frames of the same read are then lost.
    """

    def __init__(
        self,
        connected: socket.socket,
        pump: Callable[[], None],
        unwrap: Callable[[Subflow, list[bytes], set[int]], list[bytes]],
        start_soon: StartSoon,
        on_frames: Callable[[list[bytes]], None],
        *,
        is_bulk: bool,
    ) -> None:
        self._socket, self._unwrap, self._on_frames = connected, unwrap, on_frames
        self._framer = Framer(takes_records=True)
        writer = Writer(connected, start_soon, pump, lambda error: self.readiness.stop())
        self.subflow = Subflow(writer, self._close, is_bulk=is_bulk)
        self.readiness: Readiness = Readiness(connected, self._receive)
        self.has_joined = False
        self.fault = ""

    async def join(self, token: bytes) -> None:
        """Wait until the peer has accepted the token, or has hung up."""
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.subflow.write(framed([join_frame(token, is_bulk=self.subflow.is_bulk)]))
        while not (self._receive() or self.has_joined):
            await anyio.wait_readable(self._socket)

    def _receive(self) -> bool:
        """Return True if the connection has ended."""
        framer = self._framer
        try:
            frames = framer.feed(chunk := receive(self._socket, framer.read_bytes))
            if len(frames) != len(framer.records):  # another program, behind a load balancer
                return True
            due = self._unwrap(self.subflow, frames, framer.records)
        except WOULD_BLOCK:
            return False
        except OSError:
            return True
        except FrameError as error:
            self.fault = error.detail
            return True
        self.has_joined |= bool(frames)
        if chunk:
            self._on_frames(due)
        return not chunk or bool(framer.fault)

    def _close(self) -> None:
        self.readiness.stop()
        self._socket.close()
