"""The base of all makes: processes in a folder, a leader, work, and the loss of the leader."""

import asyncio
import os
import random
import shutil
import signal
import socket
import sys
import tempfile
import time
from asyncio.subprocess import PIPE, Process
from contextlib import AsyncExitStack
from functools import cached_property
from pathlib import Path
from ssl import SSLContext
from typing import TYPE_CHECKING, Self

from three_nodes.load import Load, run, together

if TYPE_CHECKING:
    from three_nodes.credentials import Credentials

VALUE = "v" * 128
KEYS = 1024
RETRY_S = 0.005
ANSWER_S = 0.5
START_S = 60
FILL_IN_FLIGHT = 32
PORTS = range(10_000, 32_000)


class Unavailable(Exception):
    """It cannot be measured here; the text says why and what to do."""


def program(name: str, remedy: str) -> str:
    """Where a program is. Raises `Unavailable`."""
    beside = Path(sys.executable).with_name(name)
    found = str(beside) if beside.exists() else shutil.which(name)
    if found is None:
        raise Unavailable(f"{name} is not installed: {remedy}")
    return found


_given: set[int] = set()


def free_ports(count: int) -> list[int]:
    """Ports of loopback that nobody listens on, from below those that the system gives to outgoing connections.

    No port is given twice, because its process may not listen yet.
    """
    while True:
        base = random.choice(PORTS)
        if not _given.isdisjoint(range(base, base + count)):
            continue
        _given.update(range(base, base + count))
        sockets: list[socket.socket] = []
        try:
            for port in range(base, base + count):
                sockets.append(socket.create_server(("127.0.0.1", port)))
            return [each.getsockname()[1] for each in sockets]
        except OSError:
            continue
        finally:
            for each in sockets:
                each.close()


def child_environment() -> dict[str, str]:
    """The environment of a process that imports this package."""
    path = filter(None, (str(Path(__file__).parents[1]), os.environ.get("PYTHONPATH")))
    return os.environ | {"PYTHONPATH": os.pathsep.join(path)}


class Servers:
    """The processes of one make, which run while the context is open. `name` is for the table.

    Their folder is in the working directory, because the temporary one may have no disk. `stack` holds their clients.
    """

    name = ""
    is_peer = True
    hosts: tuple[str, ...] = ("127.0.0.1",)
    """The addresses in a peer's certificate."""

    def __init__(self, *, is_secure: bool = False) -> None:
        self.is_secure = is_secure
        self.processes: list[Process] = []
        self.stack = AsyncExitStack()

    @cached_property
    def folder(self) -> Path:
        """The place of configurations, data and logs."""
        return Path(tempfile.mkdtemp(prefix="three-nodes-", dir=Path.cwd()))

    @cached_property
    def credentials(self) -> Credentials:
        """A CA of its own."""
        from three_nodes.credentials import Credentials  # a release without `mpreg init` imports this file too

        return Credentials(self.folder, *self.hosts)

    @cached_property
    def tls(self) -> SSLContext | None:
        """The context of its clients."""
        return self.credentials.context() if self.is_secure else None

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()

    async def spawn(self, *command: str) -> Process:
        """One more process, its errors in a file."""
        with (self.folder / f"log-{len(self.processes)}").open("wb") as log:
            env = child_environment()
            process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=log, env=env)
        self.processes.append(process)
        return process

    async def start(self) -> None:
        """Start, and wait until work is accepted."""
        raise NotImplementedError

    async def stop(self) -> None:
        """Close the clients, end the processes and remove the folder. Print the log of a process that has failed."""
        try:
            await self.stack.aclose()
        finally:
            for number, process in enumerate(self.processes):
                if process.returncode is None:
                    process.kill()
                elif process.returncode > 0:
                    log = (self.folder / f"log-{number}").read_text()
                    print(f"a process of {self.name} has failed:\n{log[-2000:]}", file=sys.stderr)
            for process in self.processes:
                await process.wait()
            shutil.rmtree(self.folder, ignore_errors=True)


class Trio(Servers):
    """Three processes that replicate keys. `kinds` are their operations, and `has_http` says that they have an API."""

    kinds: tuple[str, ...] = ("write", "read")
    has_http = True

    async def operate(self, kind: str, number: int) -> None:
        """One linearizable write or read, as a Python program would make it."""
        raise NotImplementedError

    async def fill(self) -> None:
        """Write each key once, so that all runs overwrite and read existing keys."""

        async def write(first: int) -> None:
            for number in range(first, KEYS, FILL_IN_FLIGHT):
                await self.operate("write", number)

        await together(write(first) for first in range(FILL_IN_FLIGHT))

    async def by_program(self, kind: str, in_flight: int, seconds: float) -> Load:
        """Writes or reads of a Python program, at the leader."""
        return await run(lambda number: self.operate(kind, number), in_flight, seconds)

    async def by_http(self, kind: str, in_flight: int, seconds: float) -> Load:
        """The same through the HTTP API of the leader."""
        raise NotImplementedError

    async def leader(self) -> int:
        """Which of the processes leads."""
        raise NotImplementedError

    async def write_once(self, at: int) -> bool:
        """One write through a process's HTTP API; True if it was acknowledged."""
        raise NotImplementedError

    async def lose_leader(self, number: signal.Signals) -> float:
        """Signal the leader; seconds until a write through another process is acknowledged."""
        lost = await self.leader()
        other = (lost + 1) % 3
        while not await self._try(other):
            await asyncio.sleep(RETRY_S)
        await asyncio.sleep(1.0)
        begun = time.monotonic()
        self.processes[lost].send_signal(number)
        while not await self._try(other):
            await asyncio.sleep(RETRY_S)
        return time.monotonic() - begun

    async def _try(self, at: int) -> bool:
        try:
            return await asyncio.wait_for(self.write_once(at), ANSWER_S)
        except OSError, TimeoutError:
            return False
