"""TLS (RFC 8446) on a connected socket: its handshake, and reading and ending it without ever waiting."""

import socket
import ssl
import sys
from contextlib import suppress

import anyio

from mpreg_core.sockets.forks import not_inherited
from mpreg_core.sockets.keepalive import wait_for_reply

if sys.platform != "win32":
    from fcntl import ioctl
    from termios import FIONREAD

RECORD_BYTES_MAX = 16 * 1024  # of plain text: RFC 8446, 5.1
RECORD_OVERHEAD_BYTES = 22  # the header, the content type and the tag: RFC 8446, 5.2
HEAR_OUT_S = 0.5
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


async def secure(
    connected: socket.socket, context: ssl.SSLContext, *, server_side: bool, server_hostname: str | None = None
) -> ssl.SSLSocket:
    """Run the TLS handshake, and return the secured socket. Takes the socket over. Raises `OSError`."""
    try:
        connected.getpeername()  # `wrap_socket` leaks its socket if the connection was reset
    except OSError:
        connected.close()
        raise
    secured = not_inherited(
        context.wrap_socket(
            connected, server_side=server_side, server_hostname=server_hostname, do_handshake_on_connect=False
        )
    )
    try:
        while True:
            try:
                secured.do_handshake()
                return secured
            except ssl.SSLWantReadError:
                await (anyio.wait_readable(secured) if server_side else wait_for_reply(secured))
            except ssl.SSLWantWriteError:
                await anyio.wait_writable(secured)
    except BaseException as error:
        try:
            if server_side and isinstance(error, ssl.SSLError):
                await _linger(secured)
        finally:
            secured.close()
        raise


async def _linger(refused: socket.socket) -> None:
    """Discard input briefly. Closing with unread bytes resets the connection, and the peer would miss the alert."""
    end_writing(refused)
    with anyio.move_on_after(HEAR_OUT_S), suppress(OSError):
        while True:
            await anyio.wait_readable(refused)
            if not socket.socket.recv(refused, RECORD_BYTES_MAX):
                return


def receive(connected: socket.socket, size: int) -> bytes:
    """Read about `size` bytes at most; empty at the end of the stream. Raises one of `WOULD_BLOCK` if nothing has
    arrived.

    It reads whole TLS records: bytes left in the library's buffer would not make the socket readable.
    """
    if not isinstance(connected, ssl.SSLSocket):
        return connected.recv(size)
    chunk = connected.recv(RECORD_BYTES_MAX)
    if not chunk or not (unread := _unread_bytes(connected)):
        return chunk
    chunks, unread = [chunk], min(unread, size - len(chunk))
    while chunk and unread > 0:  # further bytes, or the end of the connection below, will wake the reader again
        try:
            chunk = connected.recv(RECORD_BYTES_MAX)
        except WOULD_BLOCK:
            break
        chunks.append(chunk)
        unread -= len(chunk) + RECORD_OVERHEAD_BYTES
    if not chunk:  # the peer has ended TLS, and may keep TCP open until it gets a reply: keep the socket readable
        with suppress(OSError):
            socket.socket.shutdown(connected, socket.SHUT_RD)
    return b"".join(chunks)


def _unread_bytes(connected: socket.socket) -> int:
    """The bytes that the kernel holds for a socket. Asking costs less than a TLS read that finds none, and raises."""
    if sys.platform == "win32":
        return sys.maxsize
    ioctl(connected.fileno(), FIONREAD, count := bytearray(4))
    return int.from_bytes(count, sys.byteorder)


def end_writing(connected: socket.socket) -> None:
    """Say that nothing more will be written."""
    with suppress(OSError, ValueError):
        if isinstance(connected, ssl.SSLSocket):
            connected.unwrap()
    with suppress(OSError):
        socket.socket.shutdown(connected, socket.SHUT_WR)  # `SSLSocket.shutdown` would discard the TLS state
