"""The UDP part of `mpreg network-test`: a probe to each port of a node that uses datagrams."""

import socket
import time
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mpreg_core import Member, Plane
    from mpreg_node.security.datagram_cipher import DatagramCipher

TRIES = 5
DATAGRAM_BYTES = 2048


def udp_answers(
    host: str, member: Member, token: int, seals: DatagramCipher | None, timeout_s: float
) -> dict[Plane, bool]:
    """Whether each port answers. The node knows `token` from a question by TCP."""
    from mpreg_node.features.probes.messages import UDP_PLANES

    return {plane: _answers(host, member.address.port(plane), plane, token, seals, timeout_s) for plane in UDP_PLANES}


def _answers(host: str, port: int, plane: Plane, token: int, seals: DatagramCipher | None, timeout_s: float) -> bool:
    """Each address of a name is tried. The answer may come from another address of the node."""
    from mpreg_node.features.probes.messages import probe_frame

    frame, found = probe_frame(token, plane), socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    for family, kind, protocol, _, address in found:
        with suppress(OSError), socket.socket(family, kind, protocol) as own:
            for _ in range(TRIES):
                own.sendto(frame if seals is None else seals.seal(plane, frame), address)
                if _is_acknowledged(own, plane, token, seals, time.monotonic() + timeout_s / TRIES):
                    return True
    return False


def _is_acknowledged(own: socket.socket, plane: Plane, token: int, seals: DatagramCipher | None, end_s: float) -> bool:
    """With keys, the two first prove their sessions to each other."""
    from mpreg_core import ProtocolError
    from mpreg_node.features.probes.messages import is_probe_ack

    while (left_s := end_s - time.monotonic()) > 0:
        own.settimeout(left_s)
        with suppress(TimeoutError, ProtocolError):
            datagram, sender = own.recvfrom(DATAGRAM_BYTES)
            frames = [datagram]
            if seals is not None and datagram:
                frames, answers, _ = seals.open(plane, frames)
                for answer in answers:
                    own.sendto(answer, sender)
            if any(is_probe_ack(frame, token) for frame in frames):
                return True
    return False
