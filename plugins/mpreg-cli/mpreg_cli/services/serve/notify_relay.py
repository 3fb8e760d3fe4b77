"""Passes a server's sd_notify(3) messages on. By default, systemd accepts them only from a unit's main process.

A message keeps its bytes, its descriptors and its place in the order. It loses only the fields that are this process's
to send: `MAINPID`, because stop signals must arrive here, and `READY` until the server is registered.
"""

import os
import socket
import struct
import sys
from array import array
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from secrets import token_hex
from tempfile import gettempdir

import anyio

from mpreg_cli.run.systemd import notify, socket_address

MESSAGE_BYTES, ANCILLARY_BYTES = 256 * 1024, 2048
"""Room for a whole send buffer, and for the sender with the 253 descriptors that Linux allows: unix(7)."""

SENDER = struct.Struct("iII")
"""`struct ucred`: process, user and group."""

FLUSH_S = 5.0
"""Time for a busy manager to take the last messages."""


class NotifyRelay:
    """The server's `NOTIFY_SOCKET`, if this process has one. `env` is the environment for the server."""

    def __init__(self) -> None:
        self.env = dict(os.environ)
        self._manager = self.env.get("NOTIFY_SOCKET", "")
        self._is_ready = False
        self._socket: socket.socket | None = None
        self._cleanup = ExitStack()
        if sys.platform == "linux" and self._manager and not self._manager.startswith("vsock"):
            self._socket = self._cleanup.enter_context(_datagram_socket())
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            self.env["NOTIFY_SOCKET"] = self._bind(self._socket)
            if self.env.get("WATCHDOG_PID") == str(os.getpid()):
                del self.env["WATCHDOG_PID"]  # the server feeds the watchdog

    def _bind(self, own: socket.socket) -> str:
        """Return an address of the manager's kind, if possible. Some servers know only paths."""
        if not self._manager.startswith("@"):
            with suppress(OSError):
                path = Path(gettempdir(), f"mpreg-notify-{token_hex(8)}")
                own.bind(str(path))
                self._cleanup.callback(path.unlink, missing_ok=True)
                path.chmod(0o666)  # the server may change its user; each sender is checked
        if not own.getsockname():
            own.bind("")  # the kernel picks an abstract address: unix(7)
        return os.fsdecode(own.getsockname()).replace("\0", "@")

    def close(self) -> None:
        """Close the socket."""
        self._cleanup.close()

    def ready(self) -> None:
        """Report the start, once. Until then, the server's own `READY=1` is dropped: it is not registered yet."""
        if not self._is_ready:
            self._is_ready = True
            notify("READY=1")

    async def run(self, session: int) -> None:
        """Relay the messages of this user and of the server's session, until cancelled."""
        while self._socket is not None:
            await anyio.wait_readable(self._socket)
            with suppress(OSError):
                await self._relay_next(self._socket, session)

    async def flush(self, session: int) -> None:
        """Relay what `run` has left. A server may store its descriptors just before it exits."""
        with anyio.move_on_after(FLUSH_S), suppress(OSError):  # until none is left
            while self._socket is not None:
                await self._relay_next(self._socket, session)
                await anyio.lowlevel.checkpoint()

    async def _relay_next(self, own: socket.socket, session: int) -> None:
        """A message stays queued until the manager has it, so a cancellation loses none."""
        text, ancillary, _, _ = own.recvmsg(MESSAGE_BYTES, ANCILLARY_BYTES, socket.MSG_PEEK)
        data = {kind: value for _, kind, value in ancillary}
        descriptors = array("i", data.get(socket.SCM_RIGHTS, b""))
        try:
            process, user, _ = SENDER.unpack(data[socket.SCM_CREDENTIALS])
            lines, dropped = text.split(b"\n"), (b"MAINPID", *(() if self._is_ready else (b"READY=",)))
            kept = b"\n".join(it for it in lines if not it.startswith(dropped))
            with suppress(OSError):  # the sender or the manager is gone
                if kept and (user == os.getuid() or process == session or os.getsid(process) == session):
                    await self._send(kept, () if b"MAINPIDFD=1" in lines else descriptors)
        finally:
            for descriptor in descriptors:  # a barrier ends when its last copy is closed
                os.close(descriptor)
        own.recv(1)

    async def _send(self, text: bytes, descriptors: Sequence[int]) -> None:
        """Wait while the manager's queue is full, as the server itself would."""
        with _datagram_socket() as manager:
            manager.connect(socket_address(self._manager))
            while True:
                await anyio.wait_writable(manager)
                with suppress(BlockingIOError):
                    socket.send_fds(manager, [text], descriptors)
                    return


def _datagram_socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
