"""Keeps the teams' registrations at this node from the addresses and models of others (`access/claims.py`).

The node that holds a registration decides, because only it knows what the addresses mean. It refuses a claim that
another service has in its copy of the catalog. Two hubs may accept one claim at once, and an operator is never refused.
So the node also reviews its registrations after each change of the catalog, and withdraws the claims that have lost.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

import anyio

from mpreg_core.api.clusters import Cluster, Registrant
from mpreg_core.api.models import models_in, with_models
from mpreg_core.api.node import NodeApi
from mpreg_core.errors import ForbiddenError, MpregError
from mpreg_core.ids import ClusterId
from mpreg_core.names import Endpoint
from mpreg_node.access.claims import Claim, Holder, Site, held_by, wanted_by
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.feature import Problem

if TYPE_CHECKING:
    from mpreg_node.api.access.claim_index import ClaimIndex
    from mpreg_node.api.catalog.cache import CatalogCache

READ_S = 1.0
"""How long a registration waits for a read of the catalog. The review covers what is missing then."""

BATCH_S, NAMES_S = 0.1, 10.0
"""The least time between two reviews, and the interval at which host names are looked up again."""

FINDING_S, FINDINGS_MAX = 600.0, 16
"""`mpreg doctor` names the latest refusals for so long."""


class TeamClaims:
    """`run` must be running. The node follows the catalog only once it has the registration of a team."""

    def __init__(self, node: NodeApi, core: NodeCore, catalog: Callable[[], CatalogCache]) -> None:
        self._node, self._catalog = node, catalog
        self._state, self._store = core.state, core.registrations
        self._is_needed = anyio.Event()
        self._findings: dict[str, tuple[float, Problem]] = {}

    @cached_property
    def _index(self) -> ClaimIndex:
        from mpreg_node.api.access.claim_index import ClaimIndex  # it imports the catalog's cache

        return ClaimIndex(self._catalog(), lambda: Site(self._state.settings.region, self._state.settings.address.host))

    async def admit(self, instance: Cluster) -> None:
        """Raise `ForbiddenError` if a team's instance may not have one of its addresses or models."""
        if instance.registrant is None or not (wanted := wanted_by(instance)):
            return
        self._is_needed.set()
        index, catalog = self._index, self._catalog()
        with anyio.move_on_after(READ_S):
            await catalog.catch_up(but=instance.services)
        await index.resolve(it.host for it in wanted if isinstance(it, Endpoint))
        with anyio.move_on_after(READ_S):  # a holder may just have deregistered
            for service in {it.service for claim in wanted for it in self._rivals(instance, claim)}:
                await catalog.refresh(service)
        here = self._held_here()
        for claim in wanted:
            if why := self._objection(instance, claim, here):
                raise ForbiddenError(why, where=f"cluster {instance.id}")

    def admitted_models(self, name: ClusterId, listed: list[str]) -> tuple[list[str], str]:
        """Return those of the models that a check has found which its instance may have, and why not the others."""
        instance = self._store.get(name) if name in self._store.held_keys() else None
        if instance is None or instance.registrant is None:
            return listed, ""
        self._is_needed.set()
        if self._catalog().is_stale:
            return [it for it in listed if it in models_in(instance.tags)], ""
        objections = {model: self._objection(instance, model) for model in listed}
        return [model for model, why in objections.items() if not why], "; ".join(filter(None, objections.values()))

    def problems(self) -> Iterator[Problem]:
        """Yield the recent refusals, for `mpreg doctor`. This also starts the reviews after a restart or a takeover."""
        if not self._is_needed.is_set() and any(self._of_teams()):
            self._is_needed.set()
        now_s = anyio.current_time()
        self._findings = {where: it for where, it in self._findings.items() if now_s - it[0] < FINDING_S}
        return (problem for _, problem in self._findings.values())

    async def run(self) -> None:
        """Review the registrations of teams after each change of the catalog, until cancelled."""
        if not any(self._of_teams()):
            await self._is_needed.wait()
        index, catalog, names_due_s = self._index, self._catalog(), 0.0
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(catalog.run)
            while True:
                if anyio.current_time() >= names_due_s:
                    names_due_s = anyio.current_time() + NAMES_S
                    index.forget_names()
                reviewed, began_s = catalog.index, anyio.current_time()
                await self._review()
                await anyio.sleep(max(BATCH_S, 10 * min(anyio.current_time() - began_s, BATCH_S)))
                while catalog.index == reviewed and anyio.current_time() < names_due_s:
                    await anyio.sleep(BATCH_S)

    async def _review(self) -> None:
        lost = [it.id for it in self._of_teams() if self._lost_claims(it)]
        await self._index.resolve()
        for name in lost:
            with suppress(MpregError):  # it is gone, or the next review tries again
                for service in {it.service for _, it in self._lost_claims(self._store.get(name))}:
                    await self._catalog().refresh(service)
                await self._withdraw(self._store.get(name))

    async def _withdraw(self, instance: Cluster) -> None:
        lost = dict(self._lost_claims(instance))
        for claim, holder in lost.items():
            self._report(instance, f"has lost {_named(claim)} to {_described(holder)}")
        if any(isinstance(it, Endpoint) for it in lost):
            await self._node.deregister(instance.id)
        elif lost:
            await self._node.set_tags(instance.id, with_models(instance.tags, {*models_in(instance.tags)} - {*lost}))

    def _of_teams(self) -> list[Cluster]:
        return [it for it in self._store.known() if it.registrant is not None and not self._store.is_mirror(it)]

    def _lost_claims(self, instance: Cluster) -> list[tuple[Claim, Holder]]:
        wanted = wanted_by(instance) if instance.registrant is not None else ()
        return [(claim, it) for claim in wanted for it in self._rivals(instance, claim) if it.precedes(instance)]

    def _objection(self, instance: Cluster, claim: Claim, here: Iterable[tuple[Hashable, Holder]] = ()) -> str:
        """Return why an instance may not have a claim, or an empty text. It names no service of another team."""
        assert instance.registrant is not None
        roles, authorization = instance.registrant.roles, self._state.settings.authorization
        if not authorization.is_within_limits(roles, instance.services, claim):
            key = "addresses" if isinstance(claim, Endpoint) else "models"
            return f"{_named(claim)} is not among the {key} of the role {', '.join(roles)}"
        held = self._store.get(instance.id) if instance.id in self._store.held_keys() else None
        earlier = held if held is not None and held.registrant is not None and claim in wanted_by(held) else None
        for rival in self._rivals(instance, claim, here):
            if earlier is None or rival.precedes(earlier):
                self._report(instance, f"was refused {_named(claim)} of {_described(rival)}")
                return f"{_named(claim)} belongs to a service of another role; `mpreg doctor` names it to an operator"
        return ""

    def _rivals(self, instance: Cluster, claim: Claim, here: Iterable[tuple[Hashable, Holder]] = ()) -> list[Holder]:
        keys = self._index.keys(claim)
        holders = (*self._index.holders(keys), *(it for key, it in here if key in keys))
        return [it for it in holders if it.is_foreign(instance, self._state.settings.authorization)]

    def _held_here(self) -> list[tuple[Hashable, Holder]]:
        """The catalog gets a registration at this node only a moment later."""
        return [
            (key, Holder(service, it.id, it.registrant or Registrant()))
            for it in self._store.known()
            for claim in held_by(it)
            for key in self._index.keys(claim)
            for service in it.services
        ]

    def _report(self, instance: Cluster, what: str) -> None:
        assert instance.registrant is not None
        holder = Holder(instance.services[0], instance.id, instance.registrant)
        self._findings.pop(instance.id, None)
        problem = Problem("foreign_claim", instance.id, f"{_described(holder)} {what}")
        self._findings[instance.id] = anyio.current_time(), problem
        if len(self._findings) > FINDINGS_MAX:
            del self._findings[next(iter(self._findings))]


def _named(claim: Claim) -> str:
    return f"the address {claim}" if isinstance(claim, Endpoint) else f"the model {claim!r:.100}"


def _described(holder: Holder) -> str:
    who = f"the role {', '.join(holder.registrant.roles)}" if holder.registrant.roles else "an operator"
    return f"{holder.service} (instance {holder.id}, registered by {who})"
