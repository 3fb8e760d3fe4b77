"""Roles with grants, which an operator changes at one hub after the other."""

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import anyio
from grant_model import allows, draw_name, draw_roles

from mpreg_client import Client
from mpreg_core import ForbiddenError, MpregError, Principal
from swarm.federation import Host, token_of
from swarm.workloads.workload import Workload

OPERATIONS = {
    "call": lambda client, name: client.request(name, None, timeout=1),
    "publish": lambda client, name: client.publish(name, None),
    "read_counter": lambda client, name: client.state.get(name),
    "write": lambda client, name: client.state.renew(name, 1),
}
"""None of them stores anything: the other workloads fill the bounds."""


class Teams(Workload):
    """A hub refuses exactly what its roles do not grant, and a handler gets the true caller after any failover.

    With this workload, the clients of all others have only a role with grants, too.
    """

    async def run(self, host: Host, rng: Random) -> None:
        async def who(request: Any) -> None:
            expected = request.payload and Principal(request.payload, ("program",))
            self.require(request.identity == expected, f"{host.name} saw {request.identity}, not {expected}")

        with suppress(MpregError):
            await host.api.serve("who", who)
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        is_client = host in self.federation.clients
        await self.attempt(rng, partial(host.api.request, "who", host.name if is_client else None, idempotent=True))
        if is_client:
            with suppress(MpregError):
                await self._visit(rng.choice([it for it in self.federation.hubs if it.role] or host.hubs), rng)
        elif rng.random() < 0.3:
            host.reload(draw_roles(rng, 1)["team0"])

    async def _visit(self, hub: Any, rng: Random) -> None:
        async with Client(f"{hub.machine.name}:8084", token=token_of("visitor", "team0")) as client:
            tries = [(action, draw_name(rng, action)) for action in rng.choices(sorted(OPERATIONS), k=3)]
            tries = [each for each in tries if each != ("call", "pay")]  # `Requests` counts the runs of that service
            for _ in range(2):
                for action, name in tries:
                    await self._compare(hub, client, action, name)
                await anyio.sleep(1)

    async def _compare(self, hub: Any, client: Client, action: str, name: str) -> None:
        role, is_allowed = hub.role, True
        try:
            await OPERATIONS[action](client, name)
        except ForbiddenError:
            is_allowed = False
        except MpregError as error:
            if error.code not in ("not_found", "no_route", "conflict"):
                return
        is_right = hub.role is not role or is_allowed == allows(role, action, name)
        self.require(is_right, f"{hub.name} {'allowed' if is_allowed else 'refused'} {action} {name!r} to {role}")
