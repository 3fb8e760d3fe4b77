"""Passes a server's sd_notify(3) messages on. By default, systemd accepts them only from a unit's main process."""

import os
import socket
import struct
import sys
from contextlib import suppress

import anyio

from mpreg_cli.program.systemd import notify

MESSAGE_BYTES = 4096
"""The size of systemd's own buffer."""

SENDER = struct.Struct("iII")
"""`struct ucred`: process, user and group."""


class NotifyRelay:
    """The server's `NOTIFY_SOCKET`, if this process has one. `env` is the environment for the server."""

    def __init__(self) -> None:
        self.env = dict(os.environ)
        self._is_ready = False
        self._socket: socket.socket | None = None
        if sys.platform == "linux" and self.env.get("NOTIFY_SOCKET"):
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            self._socket.bind("")  # the kernel picks an abstract address: unix(7)
            self.env["NOTIFY_SOCKET"] = f"@{self._socket.getsockname()[1:].decode()}"
            if self.env.get("WATCHDOG_PID") == str(os.getpid()):
                del self.env["WATCHDOG_PID"]  # the server feeds the watchdog

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()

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
                text, ancillary, _, _ = self._socket.recvmsg(MESSAGE_BYTES, socket.CMSG_LEN(SENDER.size))
                process, user, _ = SENDER.unpack(ancillary[0][2])
                dropped = ("MAINPID", "BARRIER=", "FDSTORE", *(() if self._is_ready else ("READY=",)))
                lines = [it for it in text.decode(errors="replace").splitlines() if not it.startswith(dropped)]
                if lines and (user == os.getuid() or os.getsid(process) == session):
                    notify(*lines)
