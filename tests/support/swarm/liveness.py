"""Liveness: while a quorum is up and connected, each kind of operation succeeds in time. A caller may retry."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import anyio

from mpreg_consensus_raft.machine import Raft
from mpreg_core import Cluster, MpregError
from swarm.federation import Federation, Host, NodeHost

WITHIN_S = 10.0


async def write(api: Any, name: str, scope: str) -> None:
    await api.state.put(name, 1, scope=scope, consistency="linearizable", timeout=2)


async def read(api: Any, name: str, scope: str) -> None:
    await api.state.get("formed", scope=scope, consistency="linearizable", timeout=2)


async def count(api: Any, name: str, scope: str) -> None:
    await api.counter(name, scope=scope).add()


async def watch(api: Any, name: str, scope: str) -> None:
    await api.state.put(name, 1, scope=scope, consistency="eventual")
    await anext(api.state.watch(name, scope=scope))


async def lock(api: Any, name: str, scope: str) -> None:
    async with api.lock(name, scope=scope):
        pass


async def semaphore(api: Any, name: str, scope: str) -> None:
    async with api.semaphore(name, 2, scope=scope):
        pass


async def job(api: Any, name: str, scope: str) -> None:
    await api.queue(name, scope=scope).put(1)
    async with api.queue(name, scope=scope).work() as jobs:
        await (await anext(jobs)).ack()


async def request(api: Any, name: str, scope: str) -> None:
    async def answer(request: Any) -> None:
        pass

    await api.serve(name, answer)
    await api.request(name, 1)
    await api.stop_serving(name)


async def message(api: Any, name: str, scope: str) -> None:
    async with api.subscribe(name) as messages:
        await api.publish(name, 1, at_least_once=True)
        await anext(messages)


async def registration(api: Any, name: str, scope: str) -> None:
    await api.register(Cluster(id=name, services=(name,), endpoints=(f"http://198.19.0.1:9000/{name}",)))
    await api.deregister(name)


PROBES = (write, read, count, watch, lock, semaphore, job, request, message, registration)


def stalls(federation: Federation, hosts: Sequence[Host]) -> list[str]:
    """Try each operation at each host. Return those that did not succeed in time, with their last error."""
    waiting: dict[str, str] = {}

    async def try_until_done(host: Host, probe: Callable[..., Awaitable[None]], what: str) -> None:
        with anyio.move_on_after(WITHIN_S):
            while what in waiting:
                try:
                    if host.api is not None:
                        name = f"probe-{probe.__name__}-{host.name}-{federation.world.now_ns}"
                        await probe(host.api, name, federation.scope)
                        del waiting[what]
                except MpregError as error:
                    waiting[what] = repr(error)
                await anyio.sleep(0.2)

    for host in hosts:
        for probe in PROBES:
            waiting[what := f"{probe.__name__} at {host.name}"] = "no answer"
            host.process.spawn(partial(try_until_done, host, probe, what))
    federation.wait(lambda: not waiting, WITHIN_S)
    return [f"{what}: {why}" for what, why in waiting.items()]


def have_joined(core: Sequence[NodeHost]) -> bool:
    """True if each hub is in the pool. One that has restarted is not connected to the others before that.

    If it has missed a change of the voters, it may also wait for an absent voter to confirm that.
    """
    if any(hub.stack() is None for hub in core):
        return False
    return not any(hub.stack().absent and hub.voters() != other.voters() for hub in core for other in core)


def is_led_from_outside(federation: Federation, core: Sequence[NodeHost]) -> bool:
    """True if a hub with a lasting fault still leads. Raft keeps a leader that is slow, or reaches only a quorum."""
    outside = [hub for hub in federation.deciders if hub not in core and hub.is_running and hub.stack() is not None]
    return any(getattr(hub.stack().consensus.machine.snapshot(), "leader", "") == hub.name for hub in outside)


def has_quorum(federation: Federation, core: Sequence[NodeHost]) -> bool:
    """True if these hubs are a quorum of the voters that each of them knows, without those that lost their disks."""
    stacks = [hub.stack() for hub in core]
    if None in stacks:
        return False
    able = {hub.name for hub in core}.difference(*(stack.forgetful() for stack in stacks))
    if len(core) < len(federation.deciders):  # a readmitted voter may still need the state of a hub outside
        able -= {hub.name for hub in core if not getattr(hub.stack().consensus.machine.snapshot(), "active", True)}
    return all(len(able & voters) >= federation.quorum_of(len(voters)) for hub in core for voters in voter_sets(hub))


def voter_sets(hub: NodeHost) -> list[set[str]]:
    """The sets of voters of which each must have a quorum: two in a joint configuration of Raft."""
    engine = hub.stack().consensus.machine
    if isinstance(engine, Raft) and (config := engine._state.config) is not None and config.old:
        return [set(config.ids), set(config.old)]
    return [hub.voters()]
