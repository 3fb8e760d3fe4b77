"""Locks of mpreg beside those of etcd and of ZooKeeper with kazoo: taken and given back, free and wanted by 16.

    python contrib/benchmarks/lock_comparison.py --security tls     # as deployed
    python contrib/benchmarks/lock_comparison.py --in-memory        # all rows

Three servers of each make, on loopback, with disks. Each program has a connection of its own: the first one to the
leader, the others to the servers in turn. All programs are in one process, and `--in-flight` is their number.
ZooKeeper is measured only over plain TCP. etcd needs `apt-get install etcd-server` and `pip install grpcio`; ZooKeeper,
`apt-get install zookeeper` and `pip install kazoo`. What is missing is left out.
"""

import argparse
import asyncio
import itertools
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from three_nodes.comparison import SECURITY, add_engines, compare, parser_of
from three_nodes.etcd import Etcd, _field
from three_nodes.hubs import Setup
from three_nodes.load import run
from three_nodes.mpreg import Mpreg
from three_nodes.trio import START_S, Servers, Unavailable, free_ports, program

SECONDS, PROGRAMS, TTL_S, LEASE_S, THREADS = 4.0, (1, 16), 60, 3600, 256
JARS = "/usr/share/java"

type Lock = Callable[[], AbstractAsyncContextManager[object]]
"""A program's lock, to be held for a moment."""


class MpregLocks(Mpreg):
    """Three global hubs, and a client for each program."""

    def __init__(self, setup: Setup, programs: int) -> None:
        super().__init__(setup)
        self._count = programs

    async def start(self) -> None:
        """The clients connect now: one task must close them in the reverse order of all that it has opened."""
        await super().start()
        first = await self.leader()
        hubs = [self.ids[(first + number) % 3] for number in range(self._count)]
        self._clients = [await self.stack.enter_async_context(self.client(hub)) for hub in hubs]

    async def lock(self, number: int, name: str) -> Lock:
        """By a client of its own."""
        return lambda: self._clients[number].lock(name, ttl=TTL_S)


class EtcdLocks(Etcd):
    """etcd's own lock service, as `etcdctl lock` and its Go library have it, asked over gRPC."""

    _leases = itertools.count(1)

    async def lock(self, number: int, name: str) -> Lock:
        """With a lease of its own, which outlasts the runs."""
        channel, lease = self.channel((await self.leader() + number) % 3), next(self._leases)
        await channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")(_number(1, LEASE_S) + _number(2, lease))
        lock, unlock = channel.unary_unary("/v3lockpb.Lock/Lock"), channel.unary_unary("/v3lockpb.Lock/Unlock")

        @asynccontextmanager
        async def held() -> AsyncIterator[None]:
            await lock(_field(1, name.encode()) + _number(2, lease))
            yield
            await unlock(_field(1, f"{name}/{lease:x}".encode()))

        return held


def _number(field: int, value: int) -> bytes:
    """An integer field of a protocol buffer, below 2 ** 14."""
    return bytes([field << 3, value & 127 | 128, value >> 7])


class ZooKeeperLocks(Servers):
    """kazoo's lock, with a thread for each program."""

    name = "kazoo"

    async def start(self) -> None:
        """Three servers of one ensemble."""
        java = program("java", "apt-get install zookeeper default-jre-headless")
        if not Path(JARS, "zookeeper.jar").exists():
            raise Unavailable("ZooKeeper is not installed: apt-get install zookeeper")
        try:
            from kazoo.client import KazooClient
        except ImportError:
            raise Unavailable("kazoo is not installed: pip install kazoo") from None
        self._make: Any = KazooClient
        self._threads = ThreadPoolExecutor(THREADS)
        self._ports, quorum, election = free_ports(3), free_ports(3), free_ports(3)
        servers = "".join(f"server.{each + 1}=127.0.0.1:{quorum[each]}:{election[each]}\n" for each in range(3))
        for each in range(3):
            data = self.folder / f"z{each}"
            data.mkdir()
            (data / "myid").write_text(str(each + 1))
            file = self.folder / f"z{each}.cfg"
            times = "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n"
            place = f"dataDir={data}\nclientPort={self._ports[each]}\nclientPortAddress=127.0.0.1\n"
            file.write_text(times + place + servers)
            main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            await self.spawn(java, "-Xmx256m", "-cp", f"{JARS}/*", main, str(file))

    async def lock(self, number: int, name: str) -> Lock:
        """By a client of its own."""
        loop = asyncio.get_running_loop()
        patient = {"max_tries": -1, "max_delay": 1}
        client = self._make(f"127.0.0.1:{self._ports[number % 3]}", connection_retry=patient)
        await loop.run_in_executor(self._threads, lambda: client.start(timeout=START_S))
        self.stack.callback(client.stop)
        lock = client.Lock(f"/{name}", str(number))

        @asynccontextmanager
        async def held() -> AsyncIterator[None]:
            await loop.run_in_executor(self._threads, lock.acquire)
            yield
            await loop.run_in_executor(self._threads, lock.release)

        return held


async def measure(locks: dict[Servers, list[Lock]], programs: int, seconds: float, make: Any) -> dict[str, float]:
    """So many programs take one lock again and again. `locks` keeps each make's programs for the next run."""
    if make not in locks:
        locks[make] = [await make.lock(number, f"lock-{programs}") for number in range(programs)]

    async def hold(number: int) -> None:
        async with locks[make][number % programs]():
            pass

    return (await run(hold, programs, seconds)).figures()


async def compare_all(options: argparse.Namespace) -> None:
    """One table for each kind of security."""
    for security in options.security:
        is_secure, disks = security == "tls", (True, False) if options.in_memory else (True,)
        makes: list[Servers] = [EtcdLocks(is_secure=is_secure), *([] if is_secure else [ZooKeeperLocks()])]
        setups = [Setup(is_secure, engine, has_disk) for has_disk in disks for engine in options.engines]
        makes += [MpregLocks(setup, max(options.in_flight)) for setup in setups]
        rows = {
            "free" if programs == 1 else f"wanted by {programs}": partial(measure, {}, programs, options.seconds)
            for programs in options.in_flight
        }
        await compare(f"acquisitions of a lock, {SECURITY[security]}", makes, rows, options)


def main() -> None:
    """Parse, measure, print."""
    parser = parser_of(__doc__, (), SECONDS)
    add_engines(parser, PROGRAMS)
    parser.add_argument("--in-memory", action="store_true", help="also measure hubs without a data directory")
    uvloop.run(compare_all(parser.parse_args()))


if __name__ == "__main__":
    main()
