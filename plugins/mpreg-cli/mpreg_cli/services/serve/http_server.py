"""`mpreg serve --port`: runs an HTTP server, and keeps it registered for as long as it answers.

The order of a shutdown loses no request: deregister, wait until callers know it, wait until the server has accepted the
connections in its backlog, and only then send SIGTERM. Most servers finish the requests that they have accepted. A
model server abandons them, so with a drain timeout the signal also waits until the server's connections have ended.
"""

import os
import re
import signal
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

import anyio
from anyio.abc import Process, TaskGroup
from msgspec.structs import replace

from mpreg_cli.program.exits import DONE, say
from mpreg_cli.program.text import clean
from mpreg_cli.run.systemd import MICROSECONDS, notify
from mpreg_cli.services.proxy_options import MODELS_CHECK, models_check
from mpreg_cli.services.serve.child import REPEAT_S, activated_sockets, end_group, send, supervised
from mpreg_cli.services.serve.notify_relay import NotifyRelay
from mpreg_cli.services.serve.server_probe import Response, connections_to, is_open, probe
from mpreg_cli.services.serve.terminal import Terminal
from mpreg_client import Client
from mpreg_core import (
    Cluster,
    Endpoint,
    ExistsError,
    ForbiddenError,
    HealthCheck,
    MpregError,
    NotFoundError,
    ProxyOptions,
    UnauthenticatedError,
    models_in,
)
from mpreg_node.runtime.addresses import addresses_of, is_assigned, source_towards

HEARTBEAT_S, TTL_S = 2.0, 10.0
"""The interval of heartbeats and of the hub's check, and how long the registration of a killed wrapper stays."""

PROPAGATION_S = 2.0
"""Time for a deregistration to reach gateways and DNS servers, whose copies are up to a second old."""

PROBE_INTERVAL_S = 0.2
SLOW_START_S = 10.0
"""After this time, the user is told what the wrapper is waiting for, and again whenever that changes."""

EXIT_S = 60.0
"""Time that systemd is asked to leave the server after the drain."""

LOOPBACK = ("127.0.0.1", "::1")
_BINDS = re.compile(r"(?:^|\s)(?:-b|--bind)")
_CONFIG = re.compile(r"\s(?:-c\s*|--config[=\s])(?:file:)?(\S+\.py)\b")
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

    One that `is_model_server` takes minutes to start again, so it outlasts its token: the hub's check then renews its
    registration. Without a `name`, its id derives from its address, so that a restart replaces that registration.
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
    proxy: ProxyOptions | None = None
    drain_timeout_s: float = 0.0
    is_model_server: bool = False
    name: str = ""

    def __post_init__(self) -> None:
        self._address: Endpoint | None = None  # set while a hub may have the registration
        self._id = ""
        self._refusal: MpregError | None = None
        self._serving = anyio.CancelScope()
        self._terminal = Terminal()
        self._is_killed = self._lacks_token = self._was_registered = False
        self._repeats_until = 0.0  # until then, a stop signal is a copy of the first

    async def run(self) -> int:
        """Run the server until it exits, and return its exit code. If the hubs refuse it, stop it and raise that."""
        hosts = [self.host] if self.host else await anyio.to_thread.run_sync(own_hosts, self.hubs)
        addresses = [Endpoint(host, self.port) for host in hosts]
        for address in addresses:
            if not activated_sockets() and await is_open(address):
                raise ExistsError(f"{address} is in use: stop that server, or choose another --port")
        ignored = [signal.SIGHUP] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else []
        with anyio.open_signal_receiver(*STOPPING, *FORWARDED) as signals, closing(NotifyRelay()) as relay:
            env = {"MPREG_HUBS": ",".join(self.hubs), **relay.env, "PORT": str(self.port), **self._gunicorn_env()}
            async with supervised(self.program, env, ignored) as child:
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

    def _gunicorn_env(self) -> dict[str, str]:
        """gunicorn listens on loopback, but on all addresses if it sees `PORT`. Its own `--bind` overrides this one.

        The variable would override the `bind` of its configuration file, so it is not set beside one.
        """
        given = os.environ.get("GUNICORN_CMD_ARGS", "")
        if _BINDS.search(given) or _configures_bind(" ".join((given, *self.program))):
            return {}
        host = next(filter(is_assigned, addresses_of(self.host) if self.host else ()), LOOPBACK[0])
        return {"GUNICORN_CMD_ARGS": f"{given} --bind={Endpoint(host, self.port)}".lstrip()}

    async def _handle_signals(self, signals: AsyncIterator[signal.Signals], child: Process, tasks: TaskGroup) -> None:
        async for number in signals:
            if number == signal.SIGWINCH and self._terminal.was_resized(anyio.current_time()):
                continue
            if number in FORWARDED:
                send(child, number)
            elif not self._serving.cancel_called:
                self._repeats_until = anyio.current_time() + REPEAT_S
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
            instance = self._instance(self._address)
            self._id = instance.id
            await self._keep_registered(instance, relay)
        if (address := self._address) is not None:
            await self._deregister()
            await anyio.sleep(PROPAGATION_S)
            await probe(address, self.check)  # a backlog is FIFO, and is reset when the server closes its port
            if self.drain_timeout_s:
                await self._drain(address)
        send(child, signal.SIGTERM)

    async def _drain(self, address: Endpoint) -> None:
        """Wait until the server has no connection. A gateway closes one soon after its last response."""
        notify(f"EXTEND_TIMEOUT_USEC={round((self.drain_timeout_s + EXIT_S) * MICROSECONDS)}")
        until, is_reported = anyio.current_time() + self.drain_timeout_s, False
        try:
            while clients := await anyio.to_thread.run_sync(connections_to, address):
                count = f"{len(clients)} (from {', '.join(map(str, clients[:3]))}{', ...' * (len(clients) > 3)})"
                if anyio.current_time() >= until:
                    say(f"mpreg: connections still open after --drain-timeout ({self.drain_timeout_s:g} s): {count}")
                    return
                if not is_reported:
                    say(f"mpreg: open connections: {count}; waiting for them for {self.drain_timeout_s:g} s at most")
                is_reported = True
                pause_s = PROBE_INTERVAL_S if self._address is None else PROPAGATION_S
                await self._deregister()
                await anyio.sleep(pause_s)
        except OSError as error:
            say(f"mpreg: cannot wait for running responses, which needs Linux: {clean(str(error))}")

    async def _until_ready(self, addresses: Sequence[Endpoint]) -> Endpoint:
        """An open port is not enough: gunicorn listens before its workers have loaded the application."""
        report_at, reported = anyio.current_time() + SLOW_START_S, ""
        while True:
            await anyio.sleep(PROBE_INTERVAL_S)
            # The best address is tried last, in case the port opens between two attempts.
            listening = [address for address in reversed(addresses) if await is_open(address)]
            awaited, response = f"the server to listen on {addresses[0]}", None
            if listening:
                awaited, response = await self._awaited(listening[-1])
            if not awaited:
                return listening[-1]
            state = f"{awaited} {response and response.status}"  # a body may differ each time
            if state != reported and anyio.current_time() > report_at:
                reported = state
                why = response and response.described(with_body=self.is_model_server)
                say(clean(f"mpreg: waiting for {awaited}; {why or 'check the address that it binds, and --host'}"))

    async def _awaited(self, address: Endpoint) -> tuple[str, Response]:
        """Return what a server has yet to do, or nothing, and its last response."""
        paths = [self.check] if self.check or not self.is_model_server else []
        for path in paths + ["/v1/models"] * self.is_model_server:
            response = await probe(address, path)
            if not (200 <= response.status < 300 if path else response.start):
                return f"{'2xx' if path else 'a response'} from http://{address}{path}", response
        if self.is_model_server and (response := await probe(address, "/health")).status == 503:
            return f"the model to load at http://{address}/health", response
        return "", response

    def _instance(self, address: Endpoint) -> Cluster:
        check = HealthCheck(
            id="server",
            address=f"http://{address}{self.check}" if self.check else f"tcp://{address}",
            interval=HEARTBEAT_S,
            failures_before_unhealthy=2,
            status="healthy",
        )
        instance = Cluster(
            id=self.client.name,
            services=[self.service],
            endpoints=[f"http://{address}/"],
            tags=self.tags,
            capacity=self.capacity,
            concurrency=self.concurrency,
            streams=self.streams,
            ttl=TTL_S,
            checks=[check],
            proxy=self.proxy,
        )
        if not self.is_model_server:
            return instance
        machine = socket.gethostname().partition(".")[0][-20:]
        return replace(
            instance,
            id=self.name or re.sub(r"[^A-Za-z0-9.]+", "-", f"{machine}-{address.host[-36:]}-{self.port}").lstrip("-"),
            check=f"tcp://{address}",
            check_interval=HEARTBEAT_S,
            checks=(models_check(instance.endpoints[0]), *[check] * bool(self.check)),
        )

    async def _keep_registered(self, instance: Cluster, relay: NotifyRelay) -> None:
        """Register, send heartbeats, and report each change, until the hubs refuse for good."""
        registered, reported = None, ""
        while True:
            try:
                registered = await (
                    self.client.heartbeat(instance.id) if registered else self.client.register(instance)
                )
                if any(it.id == MODELS_CHECK and not it.output for it in registered.checks):  # its first poll is due
                    await anyio.sleep(PROBE_INTERVAL_S)
                    continue
                relay.ready()
                self._was_registered = True
                state = _describe(registered, instance)
            except MpregError as error:
                if not (error.retryable or isinstance(error, NotFoundError) or self._awaits_token(error)):
                    self._refusal, self._address = error, None  # the id may be that of another instance
                    return
                state = f"mpreg: the server keeps running, but cannot renew its registration: {error}"
            if state != reported:
                say(clean(reported := state))
            await anyio.sleep(HEARTBEAT_S)

    def _awaits_token(self, error: MpregError) -> bool:
        """Return True if a model server goes on after an error: its token has expired, or was renewed wrongly."""
        is_denied = isinstance(error, ForbiddenError) and self._was_registered
        return self.is_model_server and (isinstance(error, UnauthenticatedError) or is_denied)

    async def _deregister(self) -> None:
        if self._address is None:
            return
        try:
            with suppress(NotFoundError):
                await self.client.deregister(self._id)
        except MpregError as error:
            if self._awaits_token(error):  # the drain tries again
                if not self._lacks_token:
                    say(
                        f"mpreg: cannot deregister, so requests may keep arriving; renew the token: {clean(str(error))}"
                    )
                self._lacks_token = True
                return
            say(f"mpreg: cannot deregister, so the registration is left to expire: {clean(str(error))}")
        self._address = None


def _describe(instance: Cluster, wanted: Cluster) -> str:
    if instance.status == "healthy":
        models = models_in(instance.tags)
        what = instance.services[0]
        if any(it.id == MODELS_CHECK for it in wanted.checks):
            what += f" ({', '.join(models) or 'no model yet':.200})"
        return f"serving {what} at {instance.hub} from {instance.endpoints[0]}; Ctrl-C to stop"
    reasons = "; ".join(check.output or check.notes for check in instance.checks if check.status != "healthy")
    return f"mpreg: {instance.hub} finds {instance.endpoints[0]} {instance.status}: {reasons:.200}"


def _configures_bind(words: str) -> bool:
    """True if the configuration file of gunicorn with these arguments sets `bind`."""
    named = _CONFIG.search(words)
    with suppress(OSError):
        return bool(re.search(rb"(?m)^\s*bind\s*=", Path(named[1] if named else "gunicorn.conf.py").read_bytes()))
    return False
