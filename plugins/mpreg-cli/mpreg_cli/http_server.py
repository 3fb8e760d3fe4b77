"""`mpreg serve --port`: runs an HTTP server, and keeps it registered for as long as it answers.

The order of a shutdown loses no request: deregister, wait until callers know it, wait until the server has accepted the
connections in its backlog, and only then send SIGTERM. The server itself finishes the requests that it has accepted.
"""

import re
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import ip_address

import anyio
from anyio.abc import Process, TaskGroup

from mpreg_cli.child import REPEAT_S, activated_sockets, end_group, send, supervised
from mpreg_cli.notify_relay import NotifyRelay
from mpreg_cli.program.exits import DONE, say
from mpreg_cli.program.systemd import notify
from mpreg_cli.program.text import clean
from mpreg_cli.terminal import Terminal
from mpreg_client import Client
from mpreg_client.compat.switches import is_on
from mpreg_core import Cluster, Endpoint, ExistsError, HealthCheck, MpregError, NotFoundError
from mpreg_node.runtime.addresses import addresses_of, is_assigned, source_towards

HEARTBEAT_S, TTL_S = 2.0, 10.0
"""The interval of heartbeats and of the hub's check, and how long the registration of a killed wrapper stays."""

PROPAGATION_S = 2.0
"""Time for a deregistration to reach gateways and DNS servers, whose copies are up to a second old."""

PROBE_INTERVAL_S, PROBE_TIMEOUT_S, CONNECT_TIMEOUT_S = 0.2, 20.0, 1.0
SLOW_START_S = 10.0
"""After this time, the user is told what the wrapper is waiting for."""

LOOPBACK = ("127.0.0.1", "::1")
STOPPING = (signal.SIGINT, signal.SIGTERM)
FORWARDED = (
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGTTIN,
    signal.SIGTTOU,
    signal.SIGWINCH,
    signal.SIGALRM,
    signal.SIGABRT,
)


def own_hosts(hubs: Sequence[str]) -> list[str]:
    """Return the addresses at which the hubs can reach this machine. Loopback counts only if all hubs run here."""
    addresses = [address for hub in hubs for address in addresses_of(hub.rpartition(":")[0].strip("[]"))]
    routed = [host for host in map(source_towards, addresses) if host and not ip_address(host).is_loopback]
    return [*dict.fromkeys(routed), *(LOOPBACK if not routed or all(map(is_assigned, addresses)) else ())]


@dataclass(kw_only=True)
class HttpServer:
    """A server's command, and its registration.

    It is registered at `host`, or at the first of `own_hosts` at which it answers. `check` is a path that must respond
    with 2xx. Without one, any response shows that it has started, and an open port that it is healthy.
    """

    client: Client
    hubs: Sequence[str]
    service: str
    program: Sequence[str]
    host: str
    port: int
    check: str
    tags: dict[str, str]
    capacity: float = 1.0
    concurrency: int | None = None
    streams: int | None = None

    def __post_init__(self) -> None:
        self._address: Endpoint | None = None  # set while a hub may have the registration
        self._refusal: MpregError | None = None
        self._serving = anyio.CancelScope()
        self._terminal = Terminal()
        self._is_killed = False
        self._repeats_until = 0.0  # until then, a stop signal is a copy of the first

    async def run(self) -> int:
        """Run the server until it exits, and return its exit code. If the hubs refuse it, stop it and raise that."""
        hosts = [self.host] if self.host else await anyio.to_thread.run_sync(own_hosts, self.hubs)
        addresses = [Endpoint(host, self.port) for host in hosts]
        for address in addresses:
            if not activated_sockets() and await _is_open(address):
                raise ExistsError(f"{address} is in use: stop that server, or choose another --port")
        with anyio.open_signal_receiver(*STOPPING, *FORWARDED) as signals, closing(NotifyRelay()) as relay:
            env = {"MPREG_HUBS": ",".join(self.hubs), **relay.env, "PORT": str(self.port)}
            async with supervised(self.program, env) as child:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._handle_signals, signals, child, tasks)
                    tasks.start_soon(relay.run, child.pid)
                    tasks.start_soon(self._serve, child, addresses, relay)
                    code = await child.wait()
                    if self._serving.cancel_called:
                        await end_group(child)
                        await anyio.sleep_until(self._repeats_until)
                    if self._is_killed:
                        code = -signal.SIGKILL
                    tasks.cancel_scope.cancel()
                await self._deregister()
                await relay.flush(child.pid)
        if self._refusal is not None:
            raise self._refusal
        if self._serving.cancel_called and code in (0, -signal.SIGTERM, 128 + signal.SIGTERM):
            return DONE
        say(f"mpreg: {clean(self.program[0])} {f'was killed by signal {-code}' if code < 0 else f'exited with {code}'}")
        return 128 - code if code < 0 else code

    async def _handle_signals(self, signals: AsyncIterator[signal.Signals], child: Process, tasks: TaskGroup) -> None:
        async for number in signals:
            if number == signal.SIGWINCH and self._terminal.was_resized(anyio.current_time()):
                continue
            if number in FORWARDED:
                send(child, number)
            elif not self._serving.cancel_called:
                self._repeats_until = anyio.current_time() + (0.0 if is_on("second-signal-kills") else REPEAT_S)
                self._serving.cancel()
                notify("STOPPING=1")
                tasks.start_soon(self._offer_kill)
            elif anyio.current_time() >= self._repeats_until:
                self._is_killed = True
                send(child, signal.SIGKILL)

    async def _offer_kill(self) -> None:
        await anyio.sleep_until(self._repeats_until)
        say("draining; a second signal kills the server")

    async def _serve(self, child: Process, addresses: Sequence[Endpoint], relay: NotifyRelay) -> None:
        with self._serving:
            self._address = await self._until_ready(addresses)
            await self._keep_registered(self._instance(self._address), relay)
        if (address := self._address) is not None:
            await self._deregister()
            await anyio.sleep(PROPAGATION_S)
            await _probe(address, self.check)  # a backlog is FIFO, and is reset when the server closes its port
        send(child, signal.SIGTERM)

    async def _until_ready(self, addresses: Sequence[Endpoint]) -> Endpoint:
        """An open port is not enough: gunicorn listens before its workers have loaded the application."""
        report_at: float | None = anyio.current_time() + SLOW_START_S
        while True:
            await anyio.sleep(PROBE_INTERVAL_S)
            # The best address is tried last, in case the port opens between two attempts.
            listening = [address for address in reversed(addresses) if await _is_open(address)]
            if listening and await _probe(listening[-1], self.check):
                return listening[-1]
            if report_at is not None and anyio.current_time() > report_at:
                report_at = None
                if listening:
                    say(f"mpreg: waiting for {'2xx' if self.check else 'a response'} from {self._url(listening[-1])}")
                else:
                    say(f"mpreg: waiting for the server to listen on {addresses[0]}; check the address that it binds")

    def _url(self, address: Endpoint) -> str:
        return f"http://{address}{self.check}"

    def _instance(self, address: Endpoint) -> Cluster:
        check = HealthCheck(
            id="server",
            address=self._url(address) if self.check else f"tcp://{address}",
            interval=HEARTBEAT_S,
            failures_before_unhealthy=2,
            status="healthy",
        )
        return Cluster(
            id=self.client.name,
            services=[self.service],
            endpoints=[f"http://{address}/"],
            tags=self.tags,
            capacity=self.capacity,
            concurrency=self.concurrency,
            streams=self.streams,
            ttl=TTL_S,
            checks=[check],
        )

    async def _keep_registered(self, instance: Cluster, relay: NotifyRelay) -> None:
        """Register, send heartbeats, and report each change, until the hubs refuse for good."""
        registered, reported = None, ""
        while True:
            try:
                registered = await (
                    self.client.heartbeat(instance.id) if registered else self.client.register(instance)
                )
                relay.ready()
                state = _describe(registered)
            except MpregError as error:
                if not (error.retryable or isinstance(error, NotFoundError)):
                    self._refusal, self._address = error, None  # the id may be that of another instance
                    return
                state = f"mpreg: the server keeps running, but cannot renew its registration: {error}"
            if state != reported:
                say(clean(reported := state))
            await anyio.sleep(HEARTBEAT_S)

    async def _deregister(self) -> None:
        if self._address is None:
            return
        try:
            with suppress(NotFoundError):
                await self.client.deregister(self.client.name)
        except MpregError as error:
            say(f"mpreg: cannot deregister, so the registration is left to expire: {clean(str(error))}")
        self._address = None


def _describe(instance: Cluster) -> str:
    if instance.status == "healthy":
        return f"serving {instance.services[0]} at {instance.hub} from {instance.endpoints[0]}; Ctrl-C to stop"
    reasons = "; ".join(check.output or check.notes for check in instance.checks if check.status != "healthy")
    return f"mpreg: {instance.hub} finds {instance.endpoints[0]} {instance.status}: {reasons:.200}"


async def _is_open(address: Endpoint) -> bool:
    with anyio.move_on_after(CONNECT_TIMEOUT_S), suppress(OSError):
        async with await anyio.connect_tcp(*address):
            return True
    return False


async def _probe(address: Endpoint, check: str) -> bool:
    """Return True if the server responds: with 2xx at the path `check`, or without one in any way."""
    target = f"GET {check}" if check else "HEAD /"
    head = b""
    with anyio.move_on_after(PROBE_TIMEOUT_S), suppress(OSError, anyio.BrokenResourceError):
        async with await anyio.connect_tcp(*address) as stream:
            await stream.send(f"{target} HTTP/1.0\r\nHost: {address}\r\nUser-Agent: mpreg\r\n\r\n".encode())
            async for part in stream:  # to its end, or the server would log a broken pipe
                head = (head + part)[:16]
    return bool(re.match(rb"HTTP/1\.\d 2", head) if check else head)
