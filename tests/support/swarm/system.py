"""Replaces what mpreg takes from the operating system: clocks, sockets, threads, syncs, names and randomness."""

import gc
import logging
import os
import pkgutil
import random
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import datetime, tzinfo
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Any
from unittest.mock import patch

import anyio.to_thread
from anyio._backends import _asyncio
from anyio.abc import ByteStream, SocketAttribute

from mpreg_core import Endpoint, durable_files, limits
from mpreg_core.sockets import send_all
from mpreg_core.sockets.dialer import dial
from mpreg_gateway.connections import streams
from mpreg_node.api.security import tunnel
from mpreg_node.builtin.backup import api as backup
from mpreg_node.runtime import addresses
from mpreg_node.security import derived_certificates
from mpreg_node.storage.threads import DiskThreads
from mpreg_queues import batcher
from mpreg_testkit.sim.world import World
from swarm.processes import Process
from swarm.sockets import Internet, Socket

PACKAGES = (
    "core client node queues recorder applications transport_tcp consensus_quorum consensus_raft detector_swim "
    "detector_phi gossip_epidemic gossip_plumtree routing_hub routing_graph balancer_nearest balancer_prefix "
    "dns gateway route_openai"
)

EVENTS_PER_COLLECTION = 20_000

CLOCKS: dict[str, Callable[[Process], float]] = {
    "monotonic": Process.time,
    "perf_counter": Process.time,
    "thread_time": lambda process: 0.0,
    "monotonic_ns": Process.monotonic_ns,
    "time": lambda process: process.wall_ns() / 1e9,
    "time_ns": Process.wall_ns,
}


@cache
def modules() -> list[ModuleType]:
    """All modules of a node and a client. They are imported before a run, so that none keeps a replaced name."""
    import_module("uvicorn")  # the gateway loads it, and that draws random bytes once
    for name in PACKAGES.split():
        package = import_module(f"mpreg_{name}")
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            import_module(found.name)
    prefixes = tuple(f"mpreg_{name}" for name in PACKAGES.split())
    return [module for name, module in sys.modules.items() if name.startswith(prefixes)]


class Disk:
    """Stands for a thread of `DiskThreads`. A write takes the machine's `sync_s`, and is durable halfway."""

    def __init__(self, threads: DiskThreads) -> None:
        self._threads, self._process = threads, Process.current

    def put(self, call: Any) -> None:
        if call is not None:
            sync_s = self._process.machine.sync_s
            self._process.call_later(sync_s / 2, self._write, sync_s / 2, *call)

    def _write(self, rest_s: float, then: Any, function: Any, arguments: Any) -> None:
        error = None
        try:
            function(*arguments)
        except Exception as raised:
            error = raised
        self._process.call_later(rest_s, self._threads._ended, self, then, error)


async def _run_here(function: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
    await anyio.lowlevel.checkpoint()
    return function(*arguments)


class TcpStream(ByteStream):
    """Stands for the result of `anyio.connect_tcp`, with which hubs run health checks."""

    def __init__(self, connected: Any) -> None:
        self._socket = connected

    @classmethod
    async def connect(cls, host: str, port: int) -> TcpStream:
        return cls(await dial(Endpoint(host, port)))

    @property
    def extra_attributes(self) -> dict[Any, Callable[[], Any]]:
        return {SocketAttribute.raw_socket: lambda: self._socket}

    async def receive(self, max_bytes: int = 65_536) -> bytes:
        await anyio.wait_readable(self._socket)
        if data := self._socket.recv(max_bytes):
            return data
        raise anyio.EndOfStream

    async def send(self, item: bytes) -> None:
        await send_all(self._socket, item)

    async def send_eof(self) -> None:
        self._socket.shutdown(socket.SHUT_WR)

    async def aclose(self) -> None:
        self._socket.close()


class PaddedSession(tunnel._Session):
    """The length of a signature is random, and that of a frame must follow from the seed."""

    def send(self, plaintext: bytes = b"") -> bytes:
        return (super().send(plaintext) + b"\1").ljust(len(plaintext) + 2048, b"\0")

    def receive(self, records: bytes) -> bytes:
        return super().receive(records.rstrip(b"\0")[:-1])


class WallClock:
    """Stands for `datetime` in backups. Certificates keep the real time, by which OpenSSL checks them."""

    @staticmethod
    def now(zone: tzinfo) -> datetime:
        return datetime.fromtimestamp(time.time(), zone)


class OrderedSet(dict):
    """For anyio and the gateway, which go through sets of objects. Their order is that of their addresses."""

    add, remove = dict.setdefault, dict.__delitem__

    def discard(self, item: object) -> None:
        self.pop(item, None)


class Forwarder(logging.Handler):
    def __init__(self, take: Callable[[logging.LogRecord], None]) -> None:
        super().__init__()
        self.emit = take


@contextmanager
def collected_on_schedule(world: World) -> Iterator[None]:
    """Collect garbage by the world's progress. Else the process's past decides when weak references end."""

    def collect(due: int) -> None:
        if world.progress >= due:
            gc.collect(1)
            due = world.progress + EVENTS_PER_COLLECTION
        world.later(1, lambda: collect(due))

    was_enabled = gc.isenabled()
    gc.disable()
    try:
        collect(0)
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def replaced(
    internet: Internet, small: Mapping[str, int], on_log: Callable[[logging.LogRecord], None]
) -> Iterator[None]:
    """Within this, processes of the world can run. `small` has other values for names of `mpreg_core.limits`."""
    found, chance = modules(), random.Random(f"{internet.world.seed}/system")
    derived_certificates.authority_of.cache_clear()  # a miss draws a serial number
    with ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ, MPREG_NETWORK_IS_ENCRYPTED="true"))  # nobody taps a simulated one

        def put(owner: Any, name: str, value: Any) -> None:
            stack.enter_context(patch.object(owner, name, value, create=True))

        def put_everywhere(owner: ModuleType, name: str, value: Any) -> None:
            real = getattr(owner, name)
            for module in {owner, *found}:
                if vars(module).get(name) is real:
                    put(module, name, value)

        for name, read in CLOCKS.items():
            real = getattr(time, name)
            put_everywhere(time, name, lambda read=read, real=real: read(it) if (it := Process.current) else real())
        for owner, name, value in ((os, "getpid", 1_000), (socket, "gethostname", "machine")):  # in a client's name
            real = getattr(owner, name)
            put_everywhere(owner, name, lambda value=value, real=real: value if Process.current else real())
        for name, value in small.items():
            put_everywhere(limits, name, value)
        if "STATE_HISTORY_MAX" in small:  # a draw of its own would change the plans of all seeds
            put(batcher, "BACKLOG_PAGES", 2)
        put_everywhere(addresses, "source_towards", lambda host: "")  # a machine has only its configured address
        put(socket, "socket", Socket)
        put(tunnel, "_Session", PaddedSession)
        put(backup, "datetime", WallClock)
        put(Socket, "internet", internet)
        put(_asyncio, "set", OrderedSet)
        put(streams, "set", OrderedSet)
        put(DiskThreads, "_begin", lambda threads: Disk(threads))
        put(anyio, "connect_tcp", TcpStream.connect)
        put(anyio.to_thread, "run_sync", _run_here)
        for name in ("fsync", "fdatasync"):
            put(os, name, lambda file: None)
        put(durable_files, "FULL_SYNC", None)
        put(os, "urandom", chance.randbytes)
        put(random, "_urandom", chance.randbytes)
        seed = random.Random.seed
        put(random.Random, "seed", lambda rng, a=None, version=2: seed(rng, chance.random() if a is None else a))
        stack.callback(random.setstate, random.getstate())
        random.seed(chance.random())
        for logger in map(logging.getLogger, ("mpreg", "mpreg_admin_http", "mpreg_consul", "mpreg_gateway")):
            put(logger, "handlers", [Forwarder(on_log)])
            put(logger, "propagate", False)
        logger = logging.getLogger("mpreg")
        stack.callback(logger.setLevel, logger.level)
        logger.setLevel(logging.INFO)
        yield
