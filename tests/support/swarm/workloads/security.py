"""Operators who revoke callers and rotate the token secret, at any hub."""

from functools import partial
from random import Random
from typing import Any

import anyio

from mpreg_node.security.keyring import fingerprint
from swarm.federation import SECRET, Host
from swarm.workloads.workload import Workload

OVERLAP_S = 2**32
"""The programs keep their first tokens, whatever a machine's clock says."""

SPREAD_S = 60


class SecurityChanges(Workload):
    """In the end, all hubs have the same secrets and revocations, although no command is repeated for those that were
    away. A revocation that two hubs have followed is among them.
    """

    def prepare(self) -> None:
        self.revoked: set[str] = set()

    async def run(self, host: Host, rng: Random) -> None:
        if host in self.federation.hubs:
            await super().run(host, rng)

    async def act(self, host: Host, rng: Random) -> None:
        changes, choice = host.api.feature("security").changes, rng.random()
        if choice < 0.15:
            entry = f"sub gone-{next(self.numbers)}"
            made = await self.attempt(rng, partial(changes.revoke_tokens, entry))
            if made.is_done and sum(it.state == "followed" for it in made.result.nodes) > 1:
                self.revoked.add(entry)
        elif choice < 0.2:
            await self.attempt(rng, partial(changes.revoke_tokens, "sub guest", is_revoked=rng.random() < 0.5))
        elif (
            choice < 0.25
            and (begun := await self.attempt(rng, partial(changes.begin_rotation, "token_secrets"))).is_done
        ):
            await self.attempt(
                rng, partial(changes.finish_rotation, "token_secrets", fingerprint(begun.result), OVERLAP_S)
            )

    def _in_force(self) -> dict[str, Any]:
        return {hub.name: hub.api.plan.config.security.authentication for hub in self.federation.hubs if hub.is_running}

    async def check(self, client: Any) -> None:
        first = next(iter(self._in_force()))
        for _ in range(SPREAD_S):
            found = self._in_force()
            if not (others := [hub for hub, it in found.items() if it != found[first]]):
                break
            await anyio.sleep(1)
        self.require(not others, f"{others} differ from {first}")
        self.require(
            SECRET in (found[first].secret_key, *found[first].previous_secret_keys), "the overlap was cut short"
        )
        lost = self.revoked - set(found[first].revoked)
        self.require(not lost or self.trouble.lost_data, f"{sorted(lost)} are valid again")
