"""TCP keepalives, and detection of a connection that a firewall or a NAT has dropped.

The peer's kernel acknowledges segments even while its process is busy or frozen. So a connection is *silent* only if
the network loses its retransmissions or keepalives. It is *dropped* if it stays silent while new connections to the
same port succeed. In a partition, none succeeds, and the connection is kept with the data that it holds.

Only Linux reports silence (`TCP_INFO`). Elsewhere, a dropped connection ends at the timeout of `keep_alive`.
"""

import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import ceil, inf
from typing import NamedTuple

import anyio

from mpreg_core.sockets.addresses import Address
from mpreg_core.sockets.dialer import connect

IS_LINUX = sys.platform == "linux"
TCP_INFO, TCP_RTO_MAX_MS = 11, 44  # linux/tcp.h; the latter since 6.15
INFO = struct.Struct("=2xBB12xI4xI24xII8xI8xI16xI16xQ16xII")
"""Of `tcp_info`: retransmits, probes, snd_mss, unacked, last_data_recv, last_ack_recv, rtt, snd_cwnd, total_retrans,
bytes_acked, notsent_bytes, min_rtt."""

KEEPIDLE = getattr(socket, "TCP_KEEPIDLE", 0x10)  # macOS calls it TCP_KEEPALIVE
KEEPIDLE_S_MIN = 1

RETRANSMIT_S_MAX = 1.0
"""Bound of TCP's back-off, where the kernel has the option. A long path gets four round trips."""

POLL_S, PROBE_S = 0.1, 0.25
"""Interval between two looks at a silent connection, and the timeout of a probe. Round trips are added to both."""

CONFIRMATIONS = 3
"""Further probes that must all connect after the first. On a lossy link, they rarely do."""

PATIENCE_S, LOSSY_PATIENCE_S, LOSSY_S = 0.7, 5.0, 10.0
"""Least time from noticing silence to the verdict. The second holds for `LOSSY_S` after an earlier silence."""

HANDSHAKE_SILENT_S = 120.0  # the caller's own timeout is usually shorter

DROPPED = "the connection is silent, although new ones succeed: a firewall may have dropped it"


class TcpState(NamedTuple):
    """The kernel's view of a connection. `missed` counts retransmissions and keepalives since the last reply."""

    missed: int = 0
    quiet_s: float = 0.0  # since the last segment from the peer
    rtt_s: float = 0.0
    unacked_segments: int = 0
    acked_bytes: int = 0
    unsent_bytes: int = 0
    segment_bytes: int = 0
    window_bytes: int = 0  # the congestion window
    retransmitted: int = 0  # segments, since the connection began
    rtt_min_s: float = 0.0


def tcp_state(connected: socket.socket) -> TcpState:
    """Return the state of a connection; all zeros if it is closed, or if the system does not tell."""
    try:
        info = connected.getsockopt(socket.IPPROTO_TCP, TCP_INFO, INFO.size) if IS_LINUX else b""
    except OSError:
        info = b""
    fields = INFO.unpack(info.ljust(INFO.size, b"\0"))
    retransmits, probes, mss, unacked, data_ms, ack_ms, rtt_us, cwnd, total, acked, unsent, min_us = fields
    quiet_s, rtt_s, rtt_min_s = min(data_ms, ack_ms) / 1e3, rtt_us / 1e6, min(min_us, rtt_us) / 1e6
    return TcpState(retransmits + probes, quiet_s, rtt_s, unacked, acked, unsent, mss, cwnd * mss, total, rtt_min_s)


def keep_alive(connected: socket.socket, every_s: int, timeout_s: float) -> None:
    """Probe an idle connection (RFC 9293, 3.8.4), and have the kernel end it after about `timeout_s` of silence."""
    with suppress(OSError):  # it broke, which its reader will notice
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connected.setsockopt(socket.IPPROTO_TCP, KEEPIDLE, every_s)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, every_s)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, min(max(2, ceil(timeout_s / every_s) - 1), 127))


def bound_retransmission(connected: socket.socket, timeout_s: float) -> None:
    """Bound TCP's back-off, and end the connection if the peer takes no data for `timeout_s` (RFC 5482)."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        with suppress(OSError):
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, max(1, round(timeout_s * 1000)))
            connected.setsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS, round(_retransmit_s(tcp_state(connected)) * 1000))


class DropDetector:
    """Tests the connections to one peer, one at a time. Until `lossy_until`, it is more patient.

    So a lossy link, or one that drops large packets, causes no storm of reconnects.
    """

    def __init__(self, patience_s: float = PATIENCE_S) -> None:
        self.lossy_until = -inf
        self._patience_s = patience_s

    async def is_dropped(
        self,
        connected: socket.socket,
        on_silent: Callable[[], None] = lambda: None,
        is_reachable: Callable[[], Awaitable[bool]] | None = None,
    ) -> bool:
        """Send keepalives now. Return False once the peer replies or the socket closes, and True if it is dropped.

        Without `bound_retransmission`, these keepalives count towards the timeout of `keep_alive`.
        `is_reachable` replaces the probes, for a peer that does not listen.
        """
        try:
            usual_s = connected.getsockopt(socket.IPPROTO_TCP, KEEPIDLE)
            try:
                if not await _is_silent(connected):
                    return False
                on_silent()
                patience_s = LOSSY_PATIENCE_S if anyio.current_time() < self.lossy_until else self._patience_s
                is_dropped = await _stays_silent(connected, patience_s, is_reachable or partial(_accepts, connected))
                self.lossy_until = anyio.current_time() + LOSSY_S
                return is_dropped
            finally:
                connected.setsockopt(socket.IPPROTO_TCP, KEEPIDLE, usual_s)
        except OSError:
            return False


async def wait_for_reply(connected: socket.socket) -> None:
    """Wait until a socket in a handshake is readable. Raises `ConnectionAbortedError` if the connection is dropped."""
    with anyio.move_on_after(KEEPIDLE_S_MIN):
        return await anyio.wait_readable(connected)
    detector, is_dropped = DropDetector(), False

    async def watch() -> None:
        nonlocal is_dropped
        while not is_dropped:
            is_dropped = await detector.is_dropped(connected)
            await anyio.sleep(POLL_S)
        tasks.cancel_scope.cancel()

    keep_alive(connected, KEEPIDLE_S_MIN, HANDSHAKE_SILENT_S)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watch)
        await anyio.wait_readable(connected)
        tasks.cancel_scope.cancel()
    if is_dropped:
        raise ConnectionAbortedError(DROPPED)


async def _keepalive(connected: socket.socket) -> TcpState:
    """Return the state after a keepalive. Linux sends one when the option is set, if it is idle for that long."""
    connected.setsockopt(socket.IPPROTO_TCP, KEEPIDLE, KEEPIDLE_S_MIN)
    await anyio.sleep(POLL_S + tcp_state(connected).rtt_s)
    return tcp_state(connected)


async def _is_silent(connected: socket.socket) -> bool:
    began, state = anyio.current_time(), tcp_state(connected)
    if state.missed and state.unacked_segments:
        return True
    while (waited_s := anyio.current_time() - began) < 2 * KEEPIDLE_S_MIN:
        before, state = state, await _keepalive(connected)
        if state.quiet_s <= max(before.quiet_s, waited_s):
            break
        if state.missed and (before.missed or before.quiet_s >= KEEPIDLE_S_MIN):  # else the reply may be on its way
            return True
    return False


async def _stays_silent(
    connected: socket.socket, patience_s: float, is_reachable: Callable[[], Awaitable[bool]]
) -> bool:
    """True if a segment is lost that left after the peer was reachable, or if TCP's back-off sends none."""
    began, state = anyio.current_time(), tcp_state(connected)
    reached_at, missed_then = inf, 0
    while True:
        is_due = reached_at == inf and anyio.current_time() - began >= patience_s - PATIENCE_S
        if is_due and await is_reachable():
            state = tcp_state(connected)
            reached_at, missed_then = anyio.current_time(), state.missed
        now, before = anyio.current_time(), state
        state = await _keepalive(connected)
        if not state.missed or state.quiet_s < now - began:
            return False
        is_lost = before.missed != missed_then or now - reached_at > _retransmit_s(state)
        if is_lost and now >= max(reached_at, began + patience_s):
            return True


async def _accepts(connected: socket.socket) -> bool:
    """True if the peer's machine answers several new connections without a retransmission."""
    address, answers = Address(connected.family, connected.getpeername()), 0

    async def probe() -> None:
        nonlocal answers
        with anyio.move_on_after(PROBE_S + 2 * tcp_state(connected).rtt_s), suppress(OSError):
            with suppress(ConnectionRefusedError):
                (await connect(address)).close()
            answers += 1

    await probe()
    if answers:
        async with anyio.create_task_group() as probes:
            for _ in range(CONFIRMATIONS):
                probes.start_soon(probe)
    return answers > CONFIRMATIONS


def _retransmit_s(state: TcpState) -> float:
    return max(RETRANSMIT_S_MAX, 4 * state.rtt_s)
