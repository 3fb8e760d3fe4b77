"""TCP and UDP sockets over the simulator's network, for the real transport and the real client.

A segment that cannot pass is retransmitted with backoff, in order, until `TCP_USER_TIMEOUT`. A closed socket goes on
sending what it holds. Only the send buffer of a connection over a link with a bandwidth has a bound. There is no TLS.
"""

import errno
import os
import socket
import struct
from collections import deque
from functools import partial
from hashlib import blake2b
from typing import Any, Self

from mpreg_core import NS_PER_S, ns
from mpreg_core.sockets.keepalive import INFO, KEEPIDLE, TCP_INFO, TCP_RTO_MAX_MS
from mpreg_testkit.sim.bandwidth import SEGMENT_BYTES, Bottleneck
from mpreg_testkit.sim.world import World
from swarm.processes import Machine, Process

RETRANSMIT_S_MIN, RETRANSMIT_S_MAX = 0.2, 120.0
GIVE_UP_S = 120.0
SYN, ACCEPT, FIN = "syn", "accept", b""
IP_RECVERR = 11
SEND_BUFFER_BYTES = 256 * 1024
"""Of bytes that wait for a link, unless `TCP_NOTSENT_LOWAT` is set."""

BURST_BYTES = 10 * SEGMENT_BYTES
"""So many bytes pass a link with a bandwidth as one segment."""


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Internet:
    """The machines of a world by address, and their open connections. `digest` is over all that has arrived."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.machines: dict[str, Machine] = {}
        self.connections: dict[Socket, None] = {}
        self.digest = blake2b(digest_size=8)

    def reaches(self, source: str, target: str) -> bool:
        ends = (self.machines.get(source), self.machines.get(target))
        return all(end is not None and end.is_up for end in ends) and self.world.network.connected(source, target)

    def ends_at(self, machine: Machine) -> list[Socket]:
        return [each for each in self.connections if each.process.machine is machine]


class Socket:
    """Stands for `socket.socket` in the process that runs now."""

    internet: Internet

    def __init__(self, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM, owner: Any = None) -> None:
        self.process: Process = owner or Process.current
        if not self.process.is_alive:
            raise _error(errno.EBADF)
        self.family, self.type = family, kind
        self.number = 1_000_000 + next(self.process.numbers)
        self.process.sockets[self.number] = self
        self._is_dropped = False
        self._internet, self._world = self.internet, self.process.world
        self._local, self._remote = (self.process.machine.name, 0), ("", 0)
        self._peer: Socket | None = None
        self._inbox: deque[Any] = deque()  # bytes, datagrams or accepted sockets
        self._unsent: deque[Any] = deque()
        self._refusals: deque[tuple[str, int]] = deque()
        self._error = 0
        self._is_closed = self._is_connected = self._is_shut = self._lingers_not = False
        self._timeout_s = GIVE_UP_S
        self._keepalive_s = self._missed = 0
        self._retransmitted = 0.0  # the expected number of segments
        self._heard_ns = self._world.now_ns
        self._retransmit_s_max = RETRANSMIT_S_MAX
        self._unsent_bytes_max, self._passed_bytes = SEND_BUFFER_BYTES, 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __hash__(self) -> int:
        return self.number

    def is_ready(self, reads: bool) -> bool:
        if reads:
            return bool(self._error or self._inbox or self._refusals)
        return bool(self._error) or (self._is_connected and self._waiting_bytes() < self._unsent_bytes_max)

    def _link(self) -> Bottleneck | None:
        return self._world.bandwidth.between(self._local[0], self._remote[0])

    def _waiting_bytes(self) -> int:
        return sum(map(len, self._unsent)) if self._unsent and self._link() is not None else 0

    def fileno(self) -> int:
        return -1 if self._is_closed else self.number

    def setblocking(self, blocks: bool) -> None:
        assert not blocks

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        if (level, option) == (socket.IPPROTO_TCP, getattr(socket, "TCP_USER_TIMEOUT", None)):
            self._timeout_s = value / 1000
        if (level, option) == (socket.IPPROTO_TCP, KEEPIDLE):
            self._keepalive_s = value
            if self._is_connected and not self._unsent and self._world.now_ns - self._heard_ns >= ns(value):
                self._passes()
        if (level, option) == (socket.IPPROTO_TCP, TCP_RTO_MAX_MS):
            self._retransmit_s_max = value / 1000
        if (level, option) == (socket.IPPROTO_TCP, getattr(socket, "TCP_NOTSENT_LOWAT", None)):
            self._unsent_bytes_max = value or SEND_BUFFER_BYTES
        self._lingers_not |= (level, option) == (socket.SOL_SOCKET, socket.SO_LINGER)

    def getsockopt(self, level: int, option: int, size: int = 0) -> Any:
        if (level, option) == (socket.IPPROTO_TCP, KEEPIDLE):
            return self._keepalive_s
        if (level, option) == (socket.IPPROTO_TCP, TCP_INFO):
            if self._is_closed:
                raise _error(errno.EBADF)
            quiet_ms = (self._world.now_ns - self._heard_ns) // 10**6
            rtt_us = self._world.network.round_trip_ns(self._local[0], self._remote[0]) // 1000
            sizes, missed = (self._passed_bytes, self._waiting_bytes()), min(self._missed, 255)
            times, congestion = (quiet_ms, quiet_ms, rtt_us), (BURST_BYTES // SEGMENT_BYTES, int(self._retransmitted))
            return INFO.pack(missed, 0, SEGMENT_BYTES, len(self._unsent), *times, *congestion, *sizes, rtt_us)
        assert (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR)
        return self._error

    def getsockname(self) -> tuple[str, int]:
        return self._local

    def getpeername(self) -> tuple[str, int]:
        return self._remote

    def bind(self, address: tuple[str, int]) -> None:
        machine = self.process.machine
        if self.family != socket.AF_INET or address[0] not in (machine.name, "0.0.0.0"):
            raise _error(errno.EADDRNOTAVAIL)
        self._local = (machine.name, address[1] or next(machine.ports))
        if machine.bound.setdefault((self.type, self._local[1]), self) is not self:
            raise _error(errno.EADDRINUSE)

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed, bound = True, self.process.machine.bound
        del self.process.sockets[self.number]
        self._internet.connections.pop(self, None)
        if bound.get((self.type, self._local[1])) is self:
            del bound[self.type, self._local[1]]
        for each in self._inbox:
            if isinstance(each, Socket):
                each.close()
        if not self.process.machine.is_up or not self._is_connected:
            self._unsent.clear()
        elif self._lingers_not or any(self._inbox):
            self._unsent.clear()
            self._reset_peer()
        else:
            self.shutdown(socket.SHUT_WR)
        self._inbox.clear()

    def _take(self) -> Any:
        if self._inbox:
            return self._inbox.popleft()
        raise _error(errno.EBADF if self._is_closed else self._error or errno.EAGAIN)

    def _put(self, item: Any) -> None:
        if not isinstance(item, Socket):
            self._internet.digest.update(b"%d %d" % (self._world.now_ns, len(item if type(item) is bytes else item[0])))
        self._inbox.append(item)
        self.process.poll(self.number)

    # datagrams

    def sendto(self, data: bytes, address: tuple[str, int]) -> int:
        world, ends = self._world, (self._local[0], address[0])
        is_admitted = world.network.track_datagram(world.now_ns, self._local, address)
        if is_admitted and not self._is_closed and self._internet.reaches(*ends):
            if (link := world.bandwidth.between(*ends)) is None:
                self._propagate_datagram(data, address)
            else:
                link.datagram(ends, len(data), partial(self._propagate_datagram, data, address))
        return len(data)

    def _propagate_datagram(self, data: bytes, address: tuple[str, int]) -> None:
        for at_ns in self._world.network.datagram(self._world.now_ns, self._local[0], address[0], len(data)):
            self._world._at(at_ns, partial(self._datagram_arrives, data, address))

    def _datagram_arrives(self, data: bytes, address: tuple[str, int]) -> None:
        if target := self._internet.machines[address[0]].bound.get((self.type, address[1])):
            target._put((data, self._local))
        elif self._internet.reaches(address[0], self._local[0]):  # ICMP: port unreachable
            self._refusals.append(address)
            self.process.poll(self.number)

    def recvfrom(self, size: int) -> tuple[bytes, tuple[str, int]]:
        return self._take()

    def sendmsg(self, parts: tuple[bytes], ancillary: list[Any], flags: int, address: tuple[str, int]) -> int:
        return self.sendto(b"".join(parts), address)

    def recvmsg(self, size: int, ancillary_size: int, flags: int = 0) -> tuple[bytes, list[Any], int, tuple[str, int]]:
        if not flags:  # a socket that is read in this way has not asked for a queue of errors
            self._refusals.clear()
            data, source = self._take()
            return data, [], 0, source
        if not self._refusals:
            raise _error(errno.EAGAIN)
        extended = struct.pack("=I12x", errno.ECONNREFUSED)
        return b"", [(socket.IPPROTO_IP, IP_RECVERR, extended)], 0, self._refusals.popleft()

    # streams

    def listen(self, backlog: int) -> None:
        """A bound stream socket accepts."""

    def accept(self) -> tuple[Socket, tuple[str, int]]:
        accepted = self._take()
        return accepted, accepted._remote

    def connect_ex(self, address: tuple[str, int]) -> int:
        self._local, self._remote = (self._local[0], next(self.process.machine.ports)), address
        self._queue(SYN)
        return errno.EINPROGRESS

    def send(self, data: bytes) -> int:
        if self._error or self._is_shut or self._is_closed:
            raise _error(self._error or errno.EPIPE)
        if self._link() is None:
            self._queue(bytes(data))
            return len(data)
        if (room := self._unsent_bytes_max - self._waiting_bytes()) <= 0:
            raise _error(errno.EAGAIN)
        taken = bytes(data[: max(room, BURST_BYTES)])
        joined = self._unsent.pop() + taken if len(self._unsent) > 1 else taken
        for offset in range(0, len(joined), BURST_BYTES):
            self._queue(joined[offset : offset + BURST_BYTES])
        return len(taken)

    def recv(self, size: int, flags: int = 0) -> bytes:
        chunk = self._take()
        while self._inbox and self._inbox[0] and len(chunk) < size:
            chunk += self._inbox.popleft()
        if flags or not chunk:  # it peeks, or this is the end
            self._inbox.appendleft(chunk)
        elif len(chunk) > size:
            self._inbox.appendleft(chunk[size:])
        return chunk[:size]

    def shutdown(self, how: int) -> None:
        if not self._is_shut and not self._error:
            self._is_shut = True
            self._queue(FIN)

    def fail(self, number: int) -> None:
        """The connection has ended at this end. What has arrived can still be read, as on Linux."""
        self._error = self._error or number
        self._unsent.clear()
        self.process.poll(self.number)

    def break_off(self, number: int) -> None:
        """End the connection at both ends."""
        self.fail(number)
        self._peer.fail(number)

    def drop(self) -> None:
        """From now on nothing passes, and neither end is told. An idle end finds out by its keepalives."""
        for end in (self, self._peer):
            end._is_dropped = True
            if end._keepalive_s:
                self._world.later(max(end._keepalive_s, end._timeout_s), end._miss_keepalives)

    def _miss_keepalives(self) -> None:
        if not self._unsent and not self._is_closed:
            self.fail(errno.ETIMEDOUT)

    def _passes(self, counts: bool = True) -> bool:
        """Whether a segment is acknowledged now. The loss of a first transmission is not counted, as on Linux."""
        here, there, reaches = self._local[0], self._remote[0], self._internet.reaches
        is_filtered = self._peer is None and there != here and there in self._world.network.replies_only
        if not self._is_dropped and not is_filtered and reaches(here, there) and reaches(there, here):
            if not self._unsent and (self._peer._is_closed or self._peer._error) and not self._peer._is_shut:
                self._peer._reset_peer()
            self._missed, self._heard_ns = 0, self._world.now_ns
            return True
        self._missed += counts
        if not self._unsent and self._missed == 1:
            self._world.later(self._timeout_s, partial(self._give_up, self._heard_ns))
        return False

    def _give_up(self, heard_ns: int) -> None:
        if self._heard_ns == heard_ns:
            self._miss_keepalives()

    def _queue(self, segment: Any) -> None:
        self._unsent.append(segment)
        if len(self._unsent) == 1:
            self._transmit(self._world.now_ns, RETRANSMIT_S_MIN)

    def _transmit(self, since_ns: int, wait_s: float) -> None:
        world = self._world
        if not self._unsent:
            return
        if self._passes(counts=world.now_ns > since_ns):
            if (link := self._link()) is not None:
                link.stream(self, len(self._unsent[0]), self._on_passed)
            while self._unsent and link is None:
                self._propagate(self._unsent.popleft())
        elif world.now_ns - since_ns >= ns(self._timeout_s):
            self.fail(errno.ETIMEDOUT)
        else:
            left_s = self._timeout_s - (world.now_ns - since_ns) / NS_PER_S
            world.later(
                min(wait_s, left_s + 1e-6), partial(self._transmit, since_ns, min(2 * wait_s, self._retransmit_s_max))
            )

    def _on_passed(self) -> None:
        """The first segment has had its share of the link."""
        if self._unsent and self._passes(counts=False):
            self._passed_bytes += len(self._unsent[0])
            self._propagate(self._unsent.popleft())
            self.process.poll(self.number)
        self._transmit(self._world.now_ns, RETRANSMIT_S_MIN)

    def _propagate(self, segment: Any) -> None:
        self._retransmitted += self._world.network.faults.loss * (1 + len(segment) // SEGMENT_BYTES)
        at_ns = self._world.network.stream(self._world.now_ns, self._local[0], self._remote[0], len(segment))
        self._world._at(at_ns, partial(self._segment_arrives, segment))

    def _segment_arrives(self, segment: Any) -> None:
        peer = self._peer
        if segment is SYN:
            self._answer(self._internet.machines[self._remote[0]].bound.get((self.type, self._remote[1])))
        elif peer._is_closed or peer._error:
            if segment != FIN:
                peer._reset_peer()
        elif segment is ACCEPT:
            peer._is_connected = True
            peer.process.poll(peer.number)
        else:
            peer._put(segment)

    def _answer(self, listener: Socket | None) -> None:
        """The other machine's answer to this socket's SYN."""
        if listener is None:
            way_ns = self._world.network.round_trip_ns(self._local[0], self._remote[0]) // 2
            self._world._at(self._world.now_ns + way_ns, partial(self.fail, errno.ECONNREFUSED))
        elif not self._is_closed:
            peer = self._peer = Socket(owner=listener.process)
            peer._local, peer._remote, peer._peer, peer._is_connected = self._remote, self._local, self, True
            self._internet.connections.update({self: None, peer: None})
            peer._queue(ACCEPT)
            listener._put(peer)

    def _reset_peer(self) -> None:
        here, there = self._local[0], self._remote[0]
        if self._peer is not None and not self._is_dropped and self._internet.reaches(here, there):
            at_ns = self._world.network.stream(self._world.now_ns, here, there)
            self._world._at(at_ns, partial(self._peer.fail, errno.ECONNRESET))
