"""Captures all that the hosts of a test bed send to each other."""

import socket
import struct
import threading
from contextlib import ExitStack, contextmanager, suppress
from select import select
from typing import NamedTuple

from namespaces import inside

ALL_PROTOCOLS, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 3, 33, 263, 6  # linux/if_packet.h and others


class Packet(NamedTuple):
    protocol: int
    source: tuple[str, int]
    target: tuple[str, int]
    payload: bytes


def _parsed(data):
    """Parse a packet of IPv4 that has TCP or UDP (RFC 791, 9293, 768)."""
    protocol, rest = data[9], data[(data[0] & 15) * 4 :]
    ends = zip(map(socket.inet_ntoa, (data[12:16], data[16:20])), struct.unpack("!HH", rest[:4]), strict=True)
    return Packet(protocol, *ends, rest[(rest[12] >> 4) * 4 if protocol == socket.IPPROTO_TCP else 8 :])


@contextmanager
def tapped(hosts):
    """Yield a list that has each `Packet` with a payload in the end. The test fails if the kernel has dropped one."""
    packets, is_over = [], threading.Event()

    def listen():
        while (ready := select(taps, (), (), 0.1)[0]) or not is_over.is_set():
            for tap in ready:
                with suppress(OSError):
                    data, (_, kind, direction, *_) = tap.recvfrom(1 << 17)
                    is_wanted = kind == 0x800 and data[9] in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
                    if is_wanted and direction == socket.PACKET_OUTGOING and (packet := _parsed(data)).payload:
                        packets.append(packet)

    with ExitStack() as stack:
        taps = []
        for namespace in hosts.of.values():
            with inside(namespace):
                taps.append(tap := stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)))
            with suppress(PermissionError):
                tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 25)
            tap.bind(("eth0", ALL_PROTOCOLS))
        (thread := threading.Thread(target=listen)).start()
        try:
            yield packets
        finally:
            is_over.set()
            thread.join()
        assert not any(struct.unpack("II", tap.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))[1] for tap in taps)
