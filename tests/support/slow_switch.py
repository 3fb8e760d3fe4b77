"""A switch in user space, with a delay, a bandwidth cap, a drop-tail queue and loss from each region to each other.

It does what netem does, which many kernels of CI machines lack. The hosts' `eth0` are TAP devices that this process
holds, so it treats UDP, TCP, acknowledgements and handshakes alike. The hosts of a region share its links.

It runs as a program. Its arguments are `NAMESPACE=REGION` for each host. Each line of its input names a link and may
change it, and the reply has the link's counters.
"""

import fcntl
import heapq
import itertools
import json
import math
import os
import random
import select
import struct
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from namespaces import inside

TUNSETIFF = 0x400454CA  # linux/if_tun.h
IFF_TAP, IFF_NO_PI = 0x0002, 0x1000
FRAME_BYTES = 65_536
ETHERNET_HEADER_BYTES = 14
READS_A_TURN = 256
BATCH_S = 0.001
"""The shortest wait. A busy link delivers in batches, which saves CPU time."""


class Way(NamedTuple):
    """One direction of a link.

    The share `loss` of the packets is lost. The others leave at `mbit` Mbit/s, and one that would wait for longer than
    `queue_ms` is dropped. Each then takes `delay_ms`, and up to `jitter_ms` more, so jitter reorders packets.
    """

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    loss: float = 0.0
    mbit: float = math.inf
    queue_ms: float = 150.0


CUT = Way(loss=1.0)
"""Nothing arrives."""


class Traffic(NamedTuple):
    """The counters of one direction: the IP packets that it carried, their bytes, and the packets that it dropped."""

    packets: int
    bytes: int
    dropped: int


class Link:
    """The queue and the counters of one direction."""

    def __init__(self, rng: random.Random) -> None:
        self.way = Way()
        self.packets = self.bytes = self.dropped = 0
        self._random = rng.random
        self._idle_at_s = 0.0

    def arrival_s(self, now_s: float, size: int) -> float | None:
        """Queue a packet, and return when it arrives. None if it is dropped."""
        delay_ms, jitter_ms, loss, mbit, queue_ms = self.way
        if self._idle_at_s - now_s > queue_ms / 1000 or self._random() < loss:
            self.dropped += 1
            return None
        self.packets += 1
        self.bytes += size
        self._idle_at_s = max(self._idle_at_s, now_s) + size * 8e-6 / mbit
        return self._idle_at_s + (delay_ms + jitter_ms * self._random()) / 1000


def hardware_address(port: int) -> bytes:
    """Return the address that the host at a port must have. The switch forwards to no other, so it carries no ARP."""
    return b"\x02\x57" + port.to_bytes(4)


class Frames:
    """The frames in flight. `regions` has the region of each port."""

    def __init__(self, regions: Sequence[str], rng: random.Random) -> None:
        self.links: dict[tuple[str, str], Link] = defaultdict(lambda: Link(rng))
        self._routes = [
            {hardware_address(port): (port, self.links[source, target]) for port, target in enumerate(regions)}
            for source in regions
        ]
        self._waiting: list[tuple[float, int, int, bytes]] = []  # (arrival, order, port, frame)
        self._order = itertools.count()

    def take(self, now_s: float, port: int, frame: bytes) -> None:
        """Take a frame from the host at a port."""
        if route := self._routes[port].get(frame[:6]):
            target, link = route
            if (arrival_s := link.arrival_s(now_s, len(frame) - ETHERNET_HEADER_BYTES)) is not None:
                heapq.heappush(self._waiting, (arrival_s, next(self._order), target, frame))

    def due(self, now_s: float) -> Iterator[tuple[int, bytes]]:
        """Yield the frames that have arrived, as (port, frame)."""
        while self._waiting and self._waiting[0][0] <= now_s:
            yield heapq.heappop(self._waiting)[2:]

    def wait_s(self, now_s: float) -> float | None:
        """Return the time until the next arrival, or None without frames."""
        return max(BATCH_S, self._waiting[0][0] - now_s) if self._waiting else None


def tap(namespace: str) -> int:
    """Create the TAP device `eth0` in a namespace. It lasts while the returned descriptor is open."""
    with inside(namespace):
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TAP | IFF_NO_PI))
    return device


def forward(region_of: Mapping[str, str]) -> None:
    """Carry frames until the input ends."""
    devices = [tap(namespace) for namespace in region_of]
    frames = Frames(list(region_of.values()), random.Random(1))
    print("ready", flush=True)
    while True:
        for ready in select.select([*devices, sys.stdin], [], [], frames.wait_s(time.monotonic()))[0]:
            if ready in devices:
                _read(ready, devices.index(ready), frames)
            elif line := sys.stdin.readline():
                source, target, way = json.loads(line)
                link = frames.links[source, target]
                link.way = Way(*way or link.way)
                print(link.packets, link.bytes, link.dropped, flush=True)
            else:
                return
        for port, frame in frames.due(time.monotonic()):
            try:
                os.write(devices[port], frame)
            except OSError:  # the host takes no more, or is gone
                pass


def _read(device: int, port: int, frames: Frames) -> None:
    for _ in range(READS_A_TURN):
        try:
            frame = os.read(device, FRAME_BYTES)
        except OSError:  # nothing more, or the device is down
            return
        frames.take(time.monotonic(), port, frame)


class SlowSwitch:
    """Runs the program. `region_of` maps each namespace to its region, in the order of the ports."""

    def __init__(self, region_of: Mapping[str, str]) -> None:
        command = (sys.executable, __file__, *map("=".join, region_of.items()))
        # In a session of its own, it gets its share of the processors however busy the hosts are.
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        if (line := self._process.stdout.readline().strip()) != "ready":
            self.close()
            raise OSError(f"the switch said {line!r} for 'ready': may this process open /dev/net/tun?")

    def link(self, source: str, target: str, way: Way | None = None) -> Traffic:
        """Return the counters from one region to another. A `way` applies to the frames that are sent from now on."""
        print(json.dumps([source, target, way]), file=self._process.stdin, flush=True)
        return Traffic(*map(int, self._process.stdout.readline().split()))

    def close(self) -> None:
        """Unplug all hosts."""
        self._process.kill()  # a forked child may hold its input open
        self._process.communicate()


if __name__ == "__main__":
    forward(dict(argument.split("=") for argument in sys.argv[1:]))
