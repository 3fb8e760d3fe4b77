"""Runs the parts of this package at one node. It is the object behind `node.feature("security")`."""

import dataclasses
import logging
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING

import anyio

from mpreg_client.wire.services import SECURITY_ISSUERS
from mpreg_core.api.messages import Json, Request
from mpreg_core.api.node import Check
from mpreg_core.contracts.events import MemberChanged
from mpreg_core.errors import ConflictError, NotFoundError, in_words
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security.anti_entropy import AntiEntropy
from mpreg_node.api.security.changes import Changes
from mpreg_node.api.security.digests import digests_of
from mpreg_node.api.security.messages import Call, Follow, Followed, Sync
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.roster import known_nodes, nodes_cut_off, visit_all
from mpreg_node.api.security.tunnel import Peer, Tunnel
from mpreg_node.api.security.warnings import SecurityWarnings
from mpreg_node.features.clients.access import unknown_revocations
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.spec import OPERATIONS
from mpreg_node.security.record import EMPTY, AccessRules, SecurityRecord
from mpreg_node.security.summary import ChangeSummary, summary_of

if TYPE_CHECKING:  # they load cryptography, which takes a while
    from mpreg_node.api.security.admission import Admission
    from mpreg_node.api.security.renewal import Renewal

logger = logging.getLogger("mpreg.security")

REVIEW_S = 2.0
BATCH_S = 0.05
"""Least time between two reviews, because many members may change at once."""

RESTART_S = 10.0


class Security:
    """`changes` and `admission` are for the HTTP API."""

    def __init__(self, node: RunningNode, core: NodeCore, replica: Replica) -> None:
        self._node = node
        self._state = state = core.state
        self._replica = replica
        self._tunnel = Tunnel(node, self._answer)
        self._new_anti_entropy = partial(AntiEntropy, state, core.joining.names, replica, self._tunnel)
        self._anti_entropy = self._new_anti_entropy()
        self._visit_all = partial(visit_all, state, replica, self._tunnel)
        self._renewal: Renewal | None = None
        self._failure = ""
        self._woken = anyio.Event()
        self.changes = Changes(node, replica, self._visit_all)
        self.warnings = SecurityWarnings(node, core, replica)
        node.added_gauges.append(self.warnings.gauges)
        replica.on_change = self.wake
        node.after_reload.append(self.wake)
        node.add_handler(SECURITY_ISSUERS, self._list_issuers)

    @cached_property
    def admission(self) -> Admission:
        from mpreg_node.api.security.admission import Admission

        return Admission(self._node, self._replica, self._visit_all)

    def summary(self) -> ChangeSummary:
        """Describe the changes in force, for a backup."""
        return summary_of(self._replica.record)

    def access_rules(self) -> AccessRules:
        """Return the revocations and the roles, for a backup."""
        return AccessRules.of(self._replica.record)

    def wake(self) -> None:
        """The record, the configuration or a member has changed."""
        self._woken.set()

    async def run(self) -> None:
        """Keep the record in force and the certificate valid, until cancelled. Without a record, it only waits."""
        while True:
            while self._is_idle:
                await self._woken.wait()
                self._woken = anyio.Event()
            self._node.add_check("credentials", self._check)
            try:
                await self._run_parts()
            except Exception as error:  # another node's record must not stop this node
                self._failure = f"the security settings are not kept up to date: {in_words(error)}"
                logger.exception("%s", self._failure, extra={"event": "SecurityFailed"})
                await anyio.sleep(RESTART_S)
            self._anti_entropy, self._failure = self._new_anti_entropy(), ""

    @property
    def _is_idle(self) -> bool:
        return self._replica.record == EMPTY and self._node.plan.issuer is None and not self.lacks_revocations

    @property
    def lacks_revocations(self) -> bool:
        """True while the node refuses all callers with credentials, because it does not know who was revoked."""
        return self._state.settings.lacks_revocations

    def _admit_callers(self) -> None:
        with self._node.step() as core:
            core.state.settings = dataclasses.replace(core.state.settings, lacks_revocations=False)

    async def _run_parts(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch_members)
            tasks.start_soon(self._renew)
            while True:
                issuer = self._node.plan.issuer
                if issuer is not None and issuer > self._replica.record.issuer:
                    await self._replica.merge(SecurityRecord(issuer=issuer))
                is_known = self._replica.is_known
                await self._replica.settle()
                if is_known and self.lacks_revocations:
                    self._admit_callers()
                if self._is_idle:
                    tasks.cancel_scope.cancel()
                    return
                self._anti_entropy.review(tasks)
                earliest = anyio.current_time() + BATCH_S
                with anyio.move_on_after(REVIEW_S):
                    await self._woken.wait()
                await anyio.sleep_until(earliest)
                self._woken = anyio.Event()

    async def _watch_members(self) -> None:
        async with self._node.events(MemberChanged) as events:
            async for _ in events:
                self.wake()

    async def _renew(self) -> None:
        tls = self._node.plan.tls
        if tls is None or not tls.own:
            return
        while not self._replica.record.issuer.certificate:
            await anyio.sleep(REVIEW_S)
        from mpreg_node.api.security.renewal import Renewal

        self._renewal = Renewal(self._node, tls, self._replica, self._tunnel)
        while self._state.phase != "stopped":
            await self._renewal.review()
            await anyio.sleep(self._renewal.interval_s)

    def _check(self, others: Mapping[str, Check]) -> Check:
        waiting = unknown_revocations(self._state.id).message if self.lacks_revocations else ""
        problems = self._failure, self._replica.problem, self._renewal.problem if self._renewal else "", waiting
        return Check("degraded", {"reasons": [*filter(None, problems)]}) if any(problems) else Check("healthy", {})

    async def _list_issuers(self, _: Request) -> Json:
        """Return the global hubs: this one, then those of its region, then the others."""
        me = self._state.settings
        hubs = {it.id: it.region for it in known_nodes(self._state) if it.tier == "global" and it.is_present}
        return [*sorted(hubs, key=lambda hub: (hub != me.id, hubs[hub] != me.region))]

    async def _answer(self, peer: Peer, call: Call) -> object:
        if isinstance(call, Sync):
            return await self._anti_entropy.on_sync(peer, call)
        if isinstance(call, Follow):
            return await self._follow(call)
        from mpreg_node.api.security.renewal import renewed_chain

        return renewed_chain(self._replica.record.issuer, peer)

    async def _follow(self, call: Follow) -> Followed:
        await self._replica.merge(call.record)
        plan, is_hub = self._node.plan, self._state.settings.tier != "cluster"
        if call.removes and is_hub:
            with (
                suppress(ConflictError, NotFoundError),
                anyio.move_on_after(BATCH_S),
            ):  # the voters change by themselves
                await self._node.feature(OPERATIONS).force_leave(call.removes)
        nodes = [*known_nodes(self._state), *nodes_cut_off(self._state, self._replica.record)] if is_hub else []
        return Followed(self._replica.problem, digests_of(plan), self._state.settings.durable, nodes)
