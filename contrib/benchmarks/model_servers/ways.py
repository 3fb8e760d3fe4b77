"""Replays one slice in several ways at once. Each way is a service of its own, with its own servers and callers."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, suppress
from time import monotonic
from typing import Any, NamedTuple

from model_servers import sse
from model_servers.balancers import Entry, Haproxy
from model_servers.cases import HOME, TIMEOUT_S, Case
from model_servers.server import ModelServer
from mpreg_client import Client, Cluster, MpregError
from mpreg_testkit.traces.model import Instance, Request, Result

SETTLE_S = 3.0
"""The hubs learn of each other's instances in this time."""

STAGGER_S = 0.37
"""The ways start this far apart, so that a burst does not need the CPU in all of them at once."""

PING_EVERY_S = 0.5


class Job(NamedTuple):
    """One slice of a case. `name` is unique in its federation, whose hubs are `entries`."""

    name: str
    case: Case
    requests: Sequence[Request]
    entries: Mapping[str, Sequence[Entry]]
    haproxy_port: int


class Measured(NamedTuple):
    """The results of a way. `lags_s` says how late each request was sent, and `pings_s` how fast the hub answered."""

    results: Sequence[Result]
    lags_s: Sequence[float] = ()
    pings_s: Sequence[float] = ()


class Way:
    """The servers and callers of one service. `stack` closes them."""

    def __init__(self, job: Job, service: str, stack: AsyncExitStack) -> None:
        self.job = job
        self.service = service
        self.stack = stack
        self.instances = {it.id: it for it in job.case.setup.each_instance()}

    async def start(self) -> None:
        """Start the servers, and connect the callers."""
        raise NotImplementedError

    async def call(self, row: int, payload: Any, priority: int) -> tuple[float, str]:
        """Make a whole call. Return the time of its first item, and its instance."""
        raise NotImplementedError

    async def client(self, region: str, hub: int, name: str) -> Client:
        """Connect to a hub."""
        client = Client(self.job.entries[region][hub - 1].address, name=f"{self.service}-{name}", drain_timeout=1.0)
        return await self.stack.enter_async_context(client)

    async def replay(self, start_s: float) -> Measured:
        """Send each request at its time, whether or not the earlier ones have ended."""
        calls, lags_s = [], []
        for row, request in enumerate(self.job.requests):
            if (early_s := start_s + request.arrival_s - monotonic()) > 0:
                await asyncio.sleep(early_s)
            lags_s.append(monotonic() - start_s - request.arrival_s)
            calls.append(asyncio.create_task(self._result(row, request, monotonic())))
        return Measured(await asyncio.gather(*calls), lags_s)

    async def _result(self, row: int, request: Request, sent_s: float) -> Result:
        payload = {"first_item_s": request.first_item_s, "cost_s": request.cost_s}
        try:
            async with asyncio.timeout(TIMEOUT_S):
                first_s, instance = await self.call(row, payload, request.priority)
        except TimeoutError:
            return Result(request, "timeout")
        except (MpregError, sse.HttpError, OSError) as error:
            is_late = monotonic() - sent_s > 0.95 * TIMEOUT_S  # a refusal at the deadline is no better than a timeout
            return Result(request, "timeout" if is_late else getattr(error, "code", "connection"))
        return Result(request, "", first_s - sent_s, self.instances[instance])


class Unary(Way):
    """`Client.request`. The first item counts when the server has it."""

    handler = "unary"

    async def start(self) -> None:
        for it in self.instances.values():
            client, handler = await self.client(it.region, it.hub, it.id), getattr(ModelServer(it), self.handler)
            await client.serve(self.service, handler, concurrency=it.slots if it.declared else None)
        self.callers = [
            await self.client(HOME, hub, f"caller-{hub}") for hub, _ in enumerate(self.job.entries[HOME], 1)
        ]

    async def call(self, row: int, payload: Any, priority: int) -> tuple[float, str]:
        caller = self.callers[row % len(self.callers)]
        item: Any = (await caller.request(self.service, payload, **_options(priority))).payload
        return item["at"], item["by"]


class Stream(Unary):
    """`Client.stream`."""

    handler = "stream"

    async def call(self, row: int, payload: Any, priority: int) -> tuple[float, str]:
        caller = self.callers[row % len(self.callers)]
        return await _first_of(caller.stream(self.service, payload, **_options(priority)))


class Gateway(Way):
    """Server-sent events through mpreg's gateway."""

    async def start(self) -> None:
        self.ports = [it.gateway_port for it in self.job.entries[HOME]]
        for it in self.instances.values():
            cluster = Cluster(
                id=f"{self.service}-{it.id}",
                services=(self.service,),
                endpoints=(f"http://127.0.0.1:{await self.listen(it)}/",),
                streams=it.slots if it.declared else None,
            )
            await (await self.client(it.region, it.hub, it.id)).register(cluster)

    async def listen(self, instance: Instance) -> int:
        """Start a server, and return its port."""
        server = await sse.serve(ModelServer(instance).generate)
        self.stack.callback(server.close)
        return int(server.sockets[0].getsockname()[1])

    async def call(self, row: int, payload: Any, priority: int) -> tuple[float, str]:
        return await _first_of(aclosing(sse.post(self.ports[row % len(self.ports)], self.service, payload, priority)))


class ThroughHaproxy(Gateway):
    """Server-sent events through one HAProxy."""

    async def start(self) -> None:
        self.ports = [self.job.haproxy_port]
        servers: dict[str, list[int]] = {}
        for it in self.instances.values():
            servers.setdefault(it.region, []).append(await self.listen(it))
        await self.stack.enter_async_context(Haproxy(self.job.haproxy_port, servers))


WAYS = {"unary": Unary, "stream": Stream, "gateway": Gateway, "haproxy": ThroughHaproxy}


def _options(priority: int) -> dict[str, Any]:
    return {"timeout": TIMEOUT_S} | ({"priority": priority} if priority else {})


async def _first_of(stream: Any) -> tuple[float, str]:
    async with stream as items:
        arrivals = [(monotonic(), item["by"]) async for item in items]
    return arrivals[0]


async def replay(job: Job, names: Sequence[str]) -> dict[str, Measured]:
    """Return what each of these ways measures."""
    async with AsyncExitStack() as stack:
        ways = [WAYS[name](job, f"{job.name}-{name}", stack) for name in names]
        for way in ways:
            await way.start()
        pings_s: list[float] = []
        client = await stack.enter_async_context(Client(job.entries[HOME][0].address))
        stack.callback(asyncio.create_task(_ping(client, pings_s)).cancel)
        start_s = monotonic() + SETTLE_S
        found = await asyncio.gather(*(way.replay(start_s + turn * STAGGER_S) for turn, way in enumerate(ways)))
    return {name: it._replace(pings_s=pings_s) for name, it in zip(names, found, strict=True)}


async def _ping(client: Client, pings_s: list[float]) -> None:
    await asyncio.sleep(SETTLE_S)
    while True:
        sent_s = monotonic()
        with suppress(MpregError):
            await client.request("mpreg.echo", None, timeout=TIMEOUT_S)
        pings_s.append(monotonic() - sent_s)
        await asyncio.sleep(PING_EVERY_S)
