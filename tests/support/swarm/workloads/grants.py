"""A role that loses its grants and gets them back, while its programs hold a lock or a job, and watch keys."""

from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Any

import anyio
from grant_model import EVERYTHING

from mpreg_client import Client
from mpreg_core import ForbiddenError, InvalidInputError, MpregError
from swarm.chance import log_uniform
from swarm.federation import Host, token_of
from swarm.workloads.queues import Queues

TTL_S = 5.0
PREFIX = "rent/"
KEYS = tuple(f"{PREFIX}{name}" for name in ("a/1", "a/2", "b/1", "b/2"))
LESSER_ROLES = ({}, {}, {"read": [f"{PREFIX}a/"]})
"""None has a grant for the lock or the queue."""

FREE_S = 60.0
"""Time for the lock to be free and for a watch to catch up, once all is mended."""


class LostGrants(Queues):
    """Without its grant, a tenant gets no lock and no job, and what it holds expires. The others never share a lock
    or a job with it, and no job is lost. Its watch of a prefix ends with `forbidden` if it loses all, or a part with
    keys. Otherwise it catches up.

    Each client has a second connection as a tenant. The program in a hub always has all grants.
    """

    queue = "rent"

    def prepare(self) -> None:
        super().prepare()
        self.wanted, self.next_s = EVERYTHING, 0.0
        self.revoked_s = inf  # since when no hub has had the grants
        self.holders: list[tuple[Any, Any]] = []  # each process with its lease
        self.token = 0
        self.copies: dict[Host, dict[str, int]] = {}  # of each running watch
        self.federation.world.later(1, self._operate)

    def _operate(self) -> None:
        """Change the role now and then, at one hub after the other. A hub that does not run follows later."""
        federation, rng = self.federation, self.rng
        if federation.is_over or (federation.is_busy and self.now_s >= self.next_s):
            self.wanted = (
                rng.choice(LESSER_ROLES) if self.wanted is EVERYTHING and not federation.is_over else EVERYTHING
            )
            self.next_s = self.now_s + rng.choice((1, 4, 2 * TTL_S))
        behind = [hub for hub in federation.hubs if hub.tenant is not self.wanted]
        for hub in [it for it in behind if it.is_running or not it.is_alive]:
            if rng.random() < 0.7:
                hub.tenant = self.wanted
                self.trouble.note(f"{hub.name} grants the tenant {'all' if hub.tenant is EVERYTHING else hub.tenant}")
                if hub.is_running:
                    hub.look(lambda _, hub=hub: hub.reload(hub.role))
        is_revoked = all(hub.tenant is not EVERYTHING for hub in federation.hubs)
        self.revoked_s = min(self.revoked_s, self.now_s) if is_revoked else inf
        if behind or not federation.is_over:
            federation.world.later(0.25, self._operate)

    async def run(self, host: Host, rng: Random) -> None:
        if host not in self.federation.clients:
            await self._act_as(host, host.api, rng)
            return
        addresses = [f"{hub.machine.name}:8084" for hub in host.hubs]
        while True:
            with suppress(MpregError):
                async with (
                    Client(*addresses, token=token_of(host.name, "tenant")) as tenant,
                    anyio.create_task_group() as tasks,
                ):
                    tasks.start_soon(self._watch, host, tenant)
                    await self._act_as(host, tenant, rng)
            await anyio.sleep(1)

    async def _act_as(self, host: Host, api: Any, rng: Random) -> None:
        async def work() -> None:
            with anyio.move_on_after(log_uniform(rng, 1, 10)):
                await self._work(host, api.queue(self.queue, scope=self.scope), rng)

        async def repeat(operation: Any) -> None:
            while not self.federation.is_over:
                if self.federation.is_busy:
                    await operation()
                await anyio.sleep(log_uniform(rng, 0.3, 3))

        async with anyio.create_task_group() as tasks:
            for operation in (work, partial(self._lock, host, api, rng), partial(self.act, host, rng)):
                tasks.start_soon(repeat, operation)

    async def act(self, host: Host, rng: Random) -> None:
        state, key = host.api.state, rng.choice(KEYS)
        if (choice := rng.random()) < 0.4:
            await self._put(host, host.api.queue(self.queue, scope=self.scope), rng)
        elif choice < 0.8:
            await self.attempt(
                rng, partial(state.put, key, next(self.numbers), scope=self.scope, consistency="linearizable")
            )
        else:
            await self.attempt(rng, partial(state.delete, key, scope=self.scope))

    async def _lock(self, host: Host, api: Any, rng: Random) -> None:
        is_tenant, begun_s = api is not host.api, self.now_s
        try:
            async with api.lock("rent", ttl=TTL_S, scope=self.scope, timeout=rng.choice((1, 10))) as lease:
                self.require(not is_tenant or begun_s <= self.revoked_s, f"{host.name} got the lock without a grant")
                if lease.left_s:
                    others = [process.name for process, it in self.holders if process.is_alive and it.left_s]
                    self.require(not others, f"{host.name} and {others} hold the lock")
                    self.require(lease.token > self.token, f"the token {lease.token} follows {self.token}")
                    self.token = lease.token
                self.holders.append(holder := (host.process, lease))
                try:
                    for _ in range(rng.choice((1, 10, 30))):
                        is_late = is_tenant and lease.left_s and self.now_s + lease.left_s > self.revoked_s + TTL_S
                        self.require(not is_late, f"{host.name} has renewed the lock without a grant")
                        await anyio.sleep(0.5)
                finally:
                    self.holders.remove(holder)
        except InvalidInputError:
            raise
        except MpregError:
            pass

    async def _do(self, host: Host, job: Any, rng: Random) -> None:
        """A job's time counts from before the call that got it or extended it."""

        def require_granted() -> None:
            is_late = job.left_s and self.now_s + job.left_s > self.revoked_s + self.how["within"] + 1
            self.require(not (is_late and host in self.federation.clients), f"{host.name} has a job without a grant")

        require_granted()
        for _ in range(rng.choice((0, 0, 5))):  # long enough for the grant to go
            await anyio.sleep(1)
            if job.left_s and (await self.attempt(rng, job.extend)).is_done:
                require_granted()
        await super()._do(host, job, rng)

    async def _watch(self, host: Host, tenant: Client) -> None:
        while True:
            copy = self.copies[host] = {}
            try:
                async for change in tenant.state.watch_prefix(PREFIX, scope=self.scope):
                    if change.entry is None:
                        copy.pop(change.key, None)
                    else:
                        copy[change.key] = change.value
            except ForbiddenError:
                pass
            finally:
                del self.copies[host]
            await anyio.sleep(0.5)

    async def check(self, client: Any) -> None:
        await super().check(client)
        async with client.lock("rent", scope=self.scope, timeout=FREE_S):
            pass
        if self.trouble.lost_data or self.trouble.wrong_clocks:  # a watch may have seen a version that no hub has
            return
        end_s = self.now_s + FREE_S
        while (stale := await self._stale_copies(client)) and self.now_s < end_s:
            await anyio.sleep(2)
        self.require(not stale, "; ".join(stale))

    async def _stale_copies(self, client: Any) -> list[str]:
        stored = {it.key: it.value for it in await client.state.list(PREFIX, scope=self.scope)}
        return [
            f"the watch of {host.name} has {copy}, not {stored}" for host, copy in self.copies.items() if copy != stored
        ]
