"""Two regions with a delay between them: two network namespaces, and a relay that holds back each IP packet.

The relay is this file as a program. It works below TCP, so handshakes, acknowledgements and datagrams are delayed too,
and the kernel needs no netem. The machine's own network is not changed. Needs root, iproute2 and `nsenter`.
"""

import ctypes
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from three_nodes.trio import Unavailable, child_environment, program

HOSTS = {"us": "198.18.0.1", "eu": "198.18.0.2"}
"""Addresses of the range for benchmarks (RFC 2544)."""

MTU = 65_000
"""Large packets keep the relay's CPU time small. It shares the machine with what is measured."""

CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x0001, 0x1000


class Site(NamedTuple):
    """The address of a region's servers, and the words before a command that is to run there."""

    host: str
    prefix: tuple[str, ...] = ()


LOOPBACK = Site("127.0.0.1")


@contextmanager
def two_regions(round_trip_ms: float) -> Iterator[dict[str, Site]]:
    """Yield the sites `us` and `eu`, and keep the calling thread in `us`. Without a delay, both are loopback."""
    if not round_trip_ms:
        yield dict.fromkeys(HOSTS, LOOPBACK)
        return
    nsenter, ip = program("nsenter", "apt-get install util-linux"), program("ip", "apt-get install iproute2")
    with ExitStack() as stack:
        home = stack.enter_context(open("/proc/thread-self/ns/net", "rb"))
        stack.callback(_enter, home.fileno(), may_fail=True)
        namespaces, devices = {}, []
        for region, host in HOSTS.items():
            try:
                _call("unshare", CLONE_NEWNET)
                device = stack.enter_context(open("/dev/net/tun", "r+b", buffering=0))
                fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wan", IFF_TUN | IFF_NO_PI))
            except OSError as error:
                raise Unavailable(f"cannot make a network namespace with a TUN device ({error}): run as root") from None
            devices.append(device.fileno())
            namespaces[region] = stack.enter_context(open("/proc/thread-self/ns/net", "rb")).fileno()
            setup = f"link set lo up\naddress add {host}/24 dev wan\nlink set wan mtu {MTU} txqueuelen 10000 up\n"
            subprocess.run((ip, "-batch", "-"), input=setup, text=True, check=True)
        _enter(namespaces["us"])
        command = sys.executable, "-m", __name__, str(round_trip_ms / 2000), *map(str, devices)
        stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=devices, env=child_environment()))
        yield {
            region: Site(host, (nsenter, f"--net=/proc/{os.getpid()}/fd/{namespaces[region]}"))
            for region, host in HOSTS.items()
        }


def _enter(namespace: int, *, may_fail: bool = False) -> None:
    with suppress(PermissionError) if may_fail else ExitStack():
        _call("setns", namespace, CLONE_NEWNET)


def _call(function: str, *arguments: int) -> None:
    """Call the C library. `os` has `setns` and `unshare` only from Python 3.12."""
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def relay(delay_s: float, devices: Sequence[int]) -> None:
    """Write each packet of one device to the other one after `delay_s`, until the standard input ends."""
    other = dict(zip(devices, reversed(devices), strict=True))
    held: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, held[0][0] - time.monotonic()) if held else None
        for device in select.select([*devices, sys.stdin.fileno()], [], [], wait_s)[0]:
            if device not in other:
                return
            held.append((time.monotonic() + delay_s, other[device], os.read(device, MTU)))
        while held and held[0][0] <= time.monotonic():
            os.write(*held.popleft()[1:])


if __name__ == "__main__":
    relay(float(sys.argv[1]), [int(word) for word in sys.argv[2:]])
