"""The HTTP gateway, between programs that are both its clients and its applications."""

import json
import socket
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio
import h11
from anyio.abc import TaskStatus

from mpreg_core import Cluster, Endpoint, HealthCheck, ProxyOptions, affinity_of
from mpreg_core.sockets import send_all
from mpreg_core.sockets.dialer import dial
from swarm.chance import impatiently, log_uniform
from swarm.federation import LISTENERS, Host, NodeHost, token_of
from swarm.workloads.workload import Workload

SERVICES = ("search", "stock")
PORT = 9000
NOT_SENT = (b"no_route", b"overloaded", b"forbidden", b"refused")
CHAT = "/v1/chat/completions"

SERVE_S = 60.0
"""Time for a gateway to reach a new instance, once all is mended."""


def _body_of(number: int) -> bytes:
    return b"%d," % number * (1, 30, 20_000)[(number % 3 > 0) + (number % 17 == 0)]


def _model_of(service: str, number: int) -> str:
    return f"{service}/v{number % 3}:latest"


async def _put(key: str, value: Any, api: Any) -> None:
    await api.state.put(key, value, scope="federation")


class Peer:
    """One end of an HTTP connection. Its calls raise `OSError` and `h11.RemoteProtocolError`."""

    def __init__(self, connected: socket.socket, role: Any) -> None:
        self._socket, self.http = connected, h11.Connection(role)

    async def send(self, *events: Any) -> None:
        await send_all(self._socket, b"".join(map(self.http.send, events)))

    async def receive(self) -> tuple[Any, bytes]:
        """Return the head and the body of the next whole message."""
        head, body = None, b""
        while not isinstance(event := self.http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                await anyio.wait_readable(self._socket)
                self.http.receive_data(self._socket.recv(65_536))
            elif isinstance(event, h11.ConnectionClosed):
                raise ConnectionResetError
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                head = event
        return head, body


class Gateway(Workload):
    """A request reaches its own service unchanged, and a whole response is its own, although applications break off.

    A POST runs at most once, and not at all after `no_route` or `overloaded`. Without faults, all gateways
    together keep a limit of `streams`, and no request runs that a required balancer refuses.

    With the route `openai`, each application lists some models, and changes its list. A request reaches only one that
    has listed its model.
    """

    def prepare(self) -> None:
        self.gateways = [hub for hub in self.federation.hubs if self.federation.listeners_at(hub)]
        self.route = self.federation.gateway_route
        self.listed: defaultdict[str, set[str]] = defaultdict(set)  # the models that each address has ever listed
        self.posts: Counter[int] = Counter()  # how often each has run
        self.refused: set[int] = set()
        self.breaks = self.rng.choice((0, 0.05, 0.2))  # the share of requests at which an application breaks off
        self.hangs_up = self.rng.random() < 0.3
        self.awaited: dict[int, str] = {}  # the requests whose client waits, each with the address that runs it
        self.is_calm = not (self.federation.plan.steps or self.federation.plan.loss or self.federation.plan.distance)
        self.limits = {name: self.rng.choice((None, None, 2)) for name in ("concurrency", "streams")}
        self.balancer = Random(f"{self.federation.plan.seed}/balancer").choice((None, None, "prefix", "strict"))

    def set_up(self) -> None:
        policy = {"balancer": self.balancer, "require_balancer": self.balancer == "strict"}
        for service in SERVICES if self.balancer else ():
            put = partial(_put, f"mpreg.policy/{service}", policy)
            self.federation.call(self.federation.hubs[0], put)
            self.federation.world.run(3)

    async def run(self, host: Host, rng: Random) -> None:
        service = Random(f"{self.federation.plan.seed}/{host.machine.name}").choice(SERVICES)  # an address keeps it
        async with anyio.create_task_group() as tasks:
            cluster = await tasks.start(self._application, service, rng, self.breaks)
            while not (
                self.federation.is_over or (await self.attempt(rng, partial(host.api.register, cluster))).is_done
            ):
                await anyio.sleep(1)
            await super().run(host, rng)
            tasks.cancel_scope.cancel()

    async def act(self, host: Host, rng: Random) -> None:
        async def ask() -> None:
            with impatiently(rng), anyio.move_on_after(10):
                await self._ask(gateway, service, rng.choice(("GET", "POST", "POST")))

        gateway, service = rng.choice(self.gateways), rng.choice(SERVICES)
        async with anyio.create_task_group() as tasks:
            for _ in range(rng.choice((1, 1, 5))):
                tasks.start_soon(ask)
        if rng.random() < 0.1:
            self.check_slots()

    async def _ask(self, gateway: NodeHost, service: str, method: str) -> str:
        """Send one request, and check the response. Return why it failed, or nothing."""
        number = next(self.numbers)
        method = "POST" if self.route == "openai" else method
        sent, host = self._sent(service, number) * (method == "POST"), gateway.machine.name
        target = {"host": "/", "path": f"/{service}/", "openai": CHAT}[self.route] + f"?{number}"
        headers = [("Host", f"{service}.service.mpreg" if self.route == "host" else host)]
        headers.append(("Content-Length", str(len(sent))))
        if self.federation.plan.has_roles:
            headers.append(("Proxy-Authorization", f"Bearer {token_of('browser', 'program')}"))
        if is_misplaced := self.balancer == "strict" and self.is_calm and number % 7 == 0:
            headers.append(("Region", "nowhere"))
        if self.balancer and self.route != "openai":
            headers.append(("X-Mpreg-Affinity", str(affinity_of(f"{number % 5} " * (number % 200)))))
        self.awaited[number] = ""
        try:
            with await dial(Endpoint(gateway.machine.name, LISTENERS["gateway"]["port"])) as connected:
                peer, request = (
                    Peer(connected, h11.CLIENT),
                    h11.Request(method=method, target=target, headers=headers),
                )
                await peer.send(request, h11.Data(sent), h11.EndOfMessage())
                response, body = await peer.receive()
        except (OSError, h11.RemoteProtocolError) as error:
            return repr(error)
        finally:
            del self.awaited[number]
        said = f"request {number} got {response.status_code} {body[:200]!r} of {len(body)} bytes from {gateway.name}"
        if response.status_code == 200:
            self.require(not is_misplaced and body == _body_of(number), said)
            return ""
        code = dict(response.headers).get(b"x-mpreg-error")
        statuses = (408, 502, 503, 504, *[403] * is_misplaced, *[404] * (self.route == "openai"))
        self.require(code and response.status_code in statuses, said)
        if code in NOT_SENT or (b"x-should-retry", b"true") in response.headers:
            self.refused.add(number)
        return said

    def _sent(self, service: str, number: int) -> bytes:
        if self.route != "openai":
            return _body_of(number)
        return json.dumps(
            {"messages": [{"content": _body_of(number).decode()}], "model": _model_of(service, number)}
        ).encode()

    def _options(self, address: str) -> dict[str, Any]:
        """Return what `--openai` registers."""
        check = HealthCheck(id="models", address=f"mpreg-openai://{address}:{PORT}/v1", interval=2)
        proxy = ProxyOptions(rewrite_host=True, response_timeout=600, busy_on_503=True)
        return {"checks": (check,), "proxy": proxy} if self.route == "openai" else {}

    async def _list_models(self, peer: Peer, service: str, address: str, rng: Random, breaks: float) -> None:
        """Respond to a check. An application that never breaks off has all models."""
        models = [_model_of(service, it) for it in range(3) if rng.random() >= 2 * breaks]
        self.listed[address].update(models)
        listed = json.dumps({"data": [{"id": it} for it in models]}).encode()
        await peer.send(h11.Response(status_code=200, headers=[]), h11.Data(listed), h11.EndOfMessage())

    async def _application(self, service: str, rng: Random, breaks: float, task_status: TaskStatus[Cluster]) -> None:
        with socket.socket() as listener:
            listener.bind(("0.0.0.0", PORT))
            address = listener.getsockname()[0]
            async with anyio.create_task_group() as tasks:
                task_status.started(
                    Cluster(
                        id=f"app-{address}",
                        services=(service,),
                        endpoints=(f"http://{address}:{PORT}",),
                        **self.limits,
                        **self._options(address),
                    )
                )
                while True:
                    await anyio.wait_readable(listener)
                    tasks.start_soon(self._serve, listener.accept()[0], service, rng, breaks)

    async def _serve(self, connected: socket.socket, service: str, rng: Random, breaks: float) -> None:
        peer = Peer(connected, h11.SERVER)
        with connected, suppress(OSError, h11.RemoteProtocolError):
            while True:
                request, body = await peer.receive()
                (path, _, query), address = request.target.decode().partition("?"), connected.getsockname()[0]
                if not query:
                    return await self._list_models(peer, service, address, rng, breaks)
                number, is_post = int(query), request.method == b"POST"
                self.posts[number] += is_post
                name = dict(request.headers)[b"host"].decode()
                is_own = (name, path) == (f"{service}.service.mpreg", "/")
                if self.route == "openai":
                    is_listed = _model_of(service, number) in self.listed[address]
                    is_own = is_listed and (name, path) == (f"{address}:{PORT}", CHAT)
                self.require(is_own, f"request {number} for {name}{path} reached {service} at {address}")
                self.require(
                    body == self._sent(service, number) * is_post, f"request {number} arrived as {body[:200]!r}"
                )
                self.require(self.posts[number] <= 1, f"the POST {number} ran twice")
                self._check_limit(number, address)
                answer = _body_of(number)
                headers = rng.choice(([], [("Content-Length", str(len(answer)))]))
                parts = (h11.Response(status_code=200, headers=headers), h11.Data(answer[:1]))
                for events in (parts, (h11.Data(answer[1:]), h11.EndOfMessage())):
                    await anyio.sleep(log_uniform(rng, 0.000_1, 0.3))
                    if (breaks_off := rng.random() < breaks / 2) or events is not parts:
                        self._check_limit(number, "")
                    if breaks_off:
                        return
                    await peer.send(*events)
                if self.hangs_up:
                    await anyio.sleep(0.05)
                    return
                if peer.http.our_state is not h11.DONE or peer.http.their_state is not h11.DONE:
                    return
                peer.http.start_next_cycle()

    def _check_limit(self, number: int, address: str) -> None:
        """Note where a request runs. An empty address means nowhere."""
        if number in self.awaited:
            self.awaited[number], limit = address, self.limits["streams"]
            count = sum(it == address for it in self.awaited.values())
            self.require(not (self.is_calm and address and limit and count > limit), f"{address} runs {count} streams")

    async def check(self, client: Any) -> None:
        """The programs' applications have ended, and are still registered. Each gateway must find the new one."""
        self.check_slots()
        ran = sorted(number for number in self.refused if self.posts[number])
        self.require(not ran, f"the POSTs {ran} ran, and were refused as if no instance had received them")
        async with anyio.create_task_group() as tasks:
            await client.register(await tasks.start(self._application, SERVICES[0], self.rng, 0))
            for gateway in self.gateways:
                failure = "no response"
                with anyio.move_on_after(SERVE_S):
                    while failure := await self._ask(gateway, SERVICES[0], "POST"):
                        await anyio.sleep(1)
                self.require(not failure, f"{gateway.name} does not reach a running instance: {failure}")
            tasks.cancel_scope.cancel()
