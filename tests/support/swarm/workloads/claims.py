"""Two teams that register the same addresses and models, at any hub."""

from collections import defaultdict
from contextlib import suppress
from random import Random
from typing import Any

import anyio

from mpreg_client import Client
from mpreg_core import Cluster, MpregError, NotFoundError
from mpreg_core.api.models import models_in, with_models
from swarm.federation import RIVALS, Host, token_of
from swarm.workloads.workload import Workload

SETTLE_S = 60


class Claims(Workload):
    """In the end, no address and no model belongs to both teams, even if two sides of a partition granted it."""

    async def act(self, host: Host, rng: Random) -> None:
        if host not in self.federation.clients or rng.random() < 0.5:
            return
        team, hub, number = rng.choice(RIVALS), rng.choice(self.federation.hubs), next(self.numbers)
        wanted = number // 4  # registrations at about the same time want the same
        claim = rng.choice(
            [{"endpoints": [f"http://192.88.99.1:{1024 + wanted}/"]}, {"tags": with_models({}, [f"model-{wanted}"])}]
        )
        with suppress(MpregError):
            async with Client(f"{hub.machine.name}:8084", token=token_of("visitor", team)) as client:
                await client.register(Cluster(id=f"{team}-{number}", services=[team], **claim))

    async def _shared(self, client: Any) -> list[str]:
        holders = defaultdict(set)
        for team in RIVALS:
            with suppress(NotFoundError):
                for it in (each for service in await client.services(team) for each in service.instances):
                    for claim in (*it.endpoints, *models_in(it.tags)) if it.registrant else ():
                        holders[claim].add(team)
        return sorted(claim for claim, teams in holders.items() if len(teams) > 1)

    async def check(self, client: Any) -> None:
        for _ in range(SETTLE_S):
            if not (shared := await self._shared(client)):
                return
            await anyio.sleep(1)
        self.require(False, f"both teams have {shared}")
