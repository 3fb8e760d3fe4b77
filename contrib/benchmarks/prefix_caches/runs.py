"""Replays one workload in several ways at once. Each way has its own routers, servers and callers."""

import asyncio
import sys
from asyncio.subprocess import Process
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from time import monotonic
from types import ModuleType
from typing import NamedTuple

import msgspec
from model_servers.ways import STAGGER_S
from three_nodes.regions import Site
from three_nodes.trio import Unavailable

from prefix_caches import callers, servers
from prefix_caches.callers import Result
from prefix_caches.routers import OPENAI, PEERS, Gateways, Peer, Routers
from prefix_caches.workloads import HOME, Request, Workload

ALONE = "alone"
"""The way in which the default balancer gets no flood."""


class Measured(NamedTuple):
    """The results of a way's measured requests, and those of its flood."""

    results: list[Result]
    flood: list[Result]


class Run:
    """The processes of one way, which is a peer, a balancer or `ALONE`. Raises `Unavailable`."""

    def __init__(self, way: str, workload: Workload, sites: Mapping[str, Site], timeout_s: float) -> None:
        self._way, self._workload, self._timeout_s = way, workload, timeout_s
        self.routers: Routers
        if way in PEERS:
            self.routers = Peer(way, list(sites))
        else:
            self.routers = Gateways(sites, "nearest" if way == ALONE else way, has_tokens=bool(workload.flood))

    async def prepare(self) -> None:
        """Start the servers and the callers, and wait until they are ready."""
        routers, workload = self.routers, self._workload
        for region, site in routers.sites.items():
            ports, hub = routers.instance_ports[region], routers.hub_of(region)
            order = servers.Order(
                site.host, ports, workload.unit_s, hub, routers.token_of("servers"), self._way == OPENAI
            )
            await start(routers, site, servers, order)

        async def call(region: str, tenant: str, requests: Sequence[Request]) -> Process:
            port, instances, token = routers.port[region], len(routers.instance_ports[region]), routers.token_of(tenant)
            order = callers.Order(port, instances, requests, self._timeout_s, self._way == "prefix", token)
            return await start(routers, routers.sites[region], callers, order)

        self._callers = await asyncio.gather(*(call(it, "measured", workload.requests[it]) for it in routers.sites))
        self._flood = [await call(HOME, "flood", workload.flood)] if workload.flood and self._way != ALONE else []

    async def replay(self, start_s: float) -> Measured:
        """Let all callers begin at that time."""

        async def results_of(processes: Sequence[Process]) -> list[Result]:
            outputs = await asyncio.gather(*(it.communicate(f"{start_s}\n".encode()) for it in processes))
            return [it for output, _ in outputs for it in msgspec.json.decode(output, type=list[Result])]

        return Measured(*await asyncio.gather(results_of(self._callers), results_of(self._flood)))


async def start(routers: Routers, site: Site, program: ModuleType, order: msgspec.Struct) -> Process:
    """Start a program beside some routers, give it its order, and wait until it is ready."""
    process = await routers.spawn(*site.prefix, sys.executable, "-P", "-m", program.__name__)
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(msgspec.json.encode(order) + b"\n")
    if not await process.stdout.readline():
        raise RuntimeError(f"{program.__name__} at {routers.name} has ended with {await process.wait()}: see its log")
    return process


async def replay(
    ways: Sequence[str], workload: Workload, sites: Mapping[str, Site], timeout_s: float
) -> dict[str, Measured]:
    """Return what each way measures. A peer that cannot run here is skipped by name."""
    async with AsyncExitStack() as stack:
        runs = {}
        for way in ways:
            try:
                run = Run(way, workload, sites, timeout_s)
                await stack.enter_async_context(run.routers)
            except Unavailable as reason:
                print(f"without {way}: {reason}", flush=True)
            else:
                runs[way] = run
        await asyncio.gather(*(it.prepare() for it in runs.values()))
        start_s = monotonic() + STAGGER_S
        found = await asyncio.gather(*(it.replay(start_s + turn * STAGGER_S) for turn, it in enumerate(runs.values())))
        return dict(zip(runs, found, strict=True))
