"""Calls through a stub."""

from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

import anyio
from pydantic import BaseModel

from mpreg_client import HandlerError, ServiceError
from swarm.federation import Host
from swarm.workloads.workload import Workload


class Patch(BaseModel):
    number: int
    name: str | None = None


@dataclass
class OddError(ServiceError):
    patch: Patch


class Profiles:
    async def update(self, patch: Patch) -> Patch:
        if patch.number % 2:
            raise OddError(patch)
        return patch


class Interfaces(Workload):
    """On each route, a model keeps its unset fields, and a declared error its class and its fields."""

    async def run(self, host: Host, rng: Random) -> None:
        if rng.random() < 0.5:
            await self.attempt(rng, partial(host.api.serve_all, Profiles, Profiles()))
        await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        profiles = host.api.stub(Profiles, idempotent=rng.random() < 0.5)
        for _ in range(rng.choice((1, 1, 30))):  # steady traffic takes shortcuts
            sent = Patch(number=next(self.numbers), **rng.choice(({}, {"name": None})))
            if not (await self.attempt(rng, partial(self._update, profiles, sent))).is_done:
                break
            await anyio.sleep(0.01)

    async def _update(self, profiles: Any, sent: Patch) -> None:
        try:
            got = await profiles.update(sent)
        except HandlerError as error:
            got = error.patch if isinstance(error, OddError) else error
        self.require(got == sent and got.model_fields_set == sent.model_fields_set, f"{sent!r} came back as {got!r}")
