"""Registrations at a running node. Any node takes a heartbeat or a deregistration, and passes it to the right hub."""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

import anyio
from msgspec import UNSET, Struct, structs

from mpreg_client.runtime.background import spawn_detached
from mpreg_client.wire.instance_checks import check_instance, place, polled
from mpreg_client.wire.services import CLUSTERS, ClustersCall, Window
from mpreg_client.wire.windows import LEAD_MS_MAX, STAMPS_PER_MS, LateWriteError
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import (
    ConflictError,
    MpregError,
    NoRouteError,
    NotFoundError,
    OverloadedError,
    RequestTimeoutError,
    UnavailableError,
)
from mpreg_core.ids import ClusterId, NodeId
from mpreg_node.api.access.registration_access import RegistrationAccess
from mpreg_node.api.access.team_claims import TeamClaims
from mpreg_node.api.catalog.discovery import lost_elsewhere
from mpreg_node.api.catalog.instance_fetch import GatherCall, InstanceFetcher
from mpreg_node.api.commands import Commands
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.registry.health import maintenance_of
from mpreg_node.features.shared.journaled_store import REGISTRATIONS_JOURNAL
from mpreg_node.runtime.driver import Driver

TAKEOVER_S = 4.0
"""Time that a call waits for another hub to take over, if that of its instance has just failed."""

ANSWER_S, LOOK_S = 1.5, 0.1

MIRRORED_S, MIRRORED_LOOK_S = 1.0, 0.003
"""An owner waits so long for its hub. Without the hub, its change counts all the same, and is sent later."""

REPLICATED_S = 0.25
"""An id that another hub has just given up is known to be free after this time."""


class Admission(Struct, frozen=True):
    """A hub's response to `admit`: why it has no room, and the maintenance of the registration that is replaced."""

    refusal: str = ""
    maintenance: str | None = None


class Registrations:
    """The methods of `NodeApi` for registrations. A call that another hub has passed on is not `passed` again."""

    def __init__(self, driver: Driver, commands: Commands, fetcher: InstanceFetcher, claims: TeamClaims) -> None:
        self._claims = claims
        self._driver = driver
        self._core = driver.core.itself
        self._commands = commands
        self._fetcher = fetcher
        self.authorize = RegistrationAccess(self._core, fetcher).authorize
        self._at_hub: set[ClusterId] = set()  # what the program has registered, if this node is no hub
        self._under_way: list[ClusterId] = []
        self._doubtful: set[ClusterId] = set()  # new ones whose call was cancelled, until they are removed

    def services_of(self, instance_id: ClusterId) -> tuple[str, ...]:
        """Return the services of a registration at this node. Empty if there is none."""
        store = self._core.registrations
        return store.get(instance_id).services if instance_id in store.held_keys() else ()

    async def register_own(self, instance: Cluster) -> Cluster:
        """Register for this node's program. If the call is cancelled, a new registration is undone."""
        check_instance(instance)
        name, registrations = instance.id, self._core.registrations
        is_known = name in self._at_hub or name in registrations.held_keys() or registrations.copies(name)
        is_new = name in self._doubtful or not is_known
        self._under_way.append(name)
        try:
            kept = await self.register(instance)
        except anyio.get_cancelled_exc_class():
            if is_new:
                self._doubtful.add(name)
                spawn_detached(partial(self._undo_register, instance))
            raise
        finally:
            self._under_way.remove(name)
        self._doubtful.discard(name)
        if self._core.state.settings.tier == "cluster" and not kept.owner:
            self._at_hub.add(name)
        return kept

    async def _undo_register(self, instance: Cluster) -> None:
        """Deregister, unless the program has registered the id again, or another application has it."""
        name = instance.id
        try:
            found = await self.update(ClustersCall("heartbeat", id=name))
            if name in self._doubtful and name not in self._under_way and place(found) == place(instance):
                await self.deregister(name)
        finally:
            if name not in self._under_way:
                self._doubtful.discard(name)

    async def deregister_own(self, instance_id: ClusterId) -> None:
        """Deregister for this node's program. If the call is cancelled, the node finishes it in the background."""
        self._at_hub.discard(instance_id)
        try:
            await self.deregister(instance_id)
        except anyio.get_cancelled_exc_class():
            spawn_detached(partial(self._finish_deregister, instance_id))
            raise

    async def _finish_deregister(self, instance_id: ClusterId) -> None:
        if instance_id not in self._at_hub and instance_id not in self._under_way:
            await self.deregister(instance_id)

    def admit(self, instance_id: ClusterId, window: Window) -> int:
        """Return the version that a client's call must follow. Raises `LateWriteError` if it has missed its window."""
        with self._driver.step() as core:
            now_ms, newest = core.state.wall_ms, core.registrations.newest(instance_id)
        after = window.after // STAMPS_PER_MS
        after, newest = (version if version <= now_ms + LEAD_MS_MAX else 0 for version in (after, newest))
        if (late := max(now_ms, newest) + 1) > window.until // STAMPS_PER_MS:
            raise LateWriteError(late * STAMPS_PER_MS)
        return after

    async def register(
        self, instance: Cluster, verb: str = "register", after: int = 0, version: int | None = None
    ) -> Cluster:
        """`verb` (register, lend or return) and `version` are those of a `ClustersCall`. `after` is from `admit`."""
        check_instance(instance)
        maintenance = None
        if self._core.state.settings.tier == "cluster":
            if not instance.owner:
                return await self._at_parent(ClustersCall("register", instance), Cluster)
            if instance.id not in self._core.registrations.owned:
                maintenance = (await self._ask_for_room(instance)).maintenance
        self._driver.handlers.callers.need([*instance.endpoints, *polled(instance)])
        if verb == "register":
            await self._claims.admit(instance)

        def change(core: NodeCore) -> Cluster:
            if verb == "register":
                kept = core.registrations.register(instance, after)
                return kept if maintenance is None else core.registrations.maintenance(kept.id, maintenance)
            return (
                core.registrations.take_in(instance, version)
                if verb == "lend"
                else core.registrations.take_back(instance)
            )

        try:
            return await self._write(change)
        except ConflictError:
            if not self._core.registrations.copies(instance.id):
                raise
        await anyio.sleep(REPLICATED_S)
        return await self._write(change)

    async def _write[T](self, change: Callable[[NodeCore], T]) -> T:
        result = await self._commands.write(REGISTRATIONS_JOURNAL, change)
        await self._until_mirrored()
        return result

    async def _until_mirrored(self) -> None:
        with anyio.move_on_after(MIRRORED_S):
            while not (self._core.owners.is_confirmed() or self._core.uplink.is_suspect()):
                await anyio.sleep(MIRRORED_LOOK_S)

    async def _ask_for_room(self, instance: Cluster) -> Admission:
        """Raise if the hub would not list an instance of this node. A hub that does not respond refuses nothing."""
        call, found = ClustersCall("admit", structs.replace(instance, tags={}, checks=())), Admission()
        with (
            anyio.move_on_after(MIRRORED_S),
            suppress(NoRouteError, OverloadedError, RequestTimeoutError, UnavailableError),
        ):
            found = await self._at_parent(call, Admission)
        if found.refusal:
            raise UnavailableError(found.refusal, where=f"hub {self._core.state.parent}")
        return found

    def admission(self, instance: Cluster) -> Admission:
        """Say whether this hub would list a new instance of an owner. Raises `ConflictError`."""
        registrations = self._core.registrations
        earlier = registrations.predecessor(instance, registrations.rivals(instance))
        try:
            if instance.id not in registrations.held_keys():
                registrations.check_room(instance)
        except UnavailableError as error:
            return Admission(error.message)
        return Admission(maintenance=maintenance_of(earlier) if earlier is not None and not earlier.owner else None)

    async def deregister(self, instance_id: ClusterId, *, passed: bool = False, after: int = 0) -> None:
        """Remove a registration, or the report of a lost instance, at whichever node has it."""
        call = ClustersCall("deregister", id=instance_id)
        with self._driver.step() as core:
            was_lost = core.directory.instances.forget_id(instance_id)
        try:
            if not await self._elsewhere(call, passed=passed):
                borrowers = self._borrowers(instance_id)
                await self._write(lambda core: core.registrations.deregister(instance_id, after))
                await self._forward_all(borrowers, call)
        except NotFoundError:
            if not was_lost and not await self._forget_lost(call, passed=passed):
                raise

    async def add_tombstone(self, instance_id: ClusterId, version: int) -> None:
        """Drop this hub's registration if it is older than a deregistration at another hub."""
        me = self._core.state.id
        await self._write(lambda core: core.registrations.add_tombstone(instance_id, me, version))

    async def update(self, call: ClustersCall, *, passed: bool = False) -> Cluster:
        """Apply a `heartbeat`, `maintenance` or `set_tags` at whichever node has the instance."""
        answers = await self._elsewhere(call, passed=passed)
        if answers and answers[0] is not None:
            return answers[0]
        if call.verb == "maintenance":
            reason = None if call.reason is UNSET else call.reason
            kept = await self._write(lambda core: core.registrations.maintenance(call.id, reason))
        elif call.verb == "set_tags":
            held = self._core.registrations.get(call.id)
            await self._claims.admit(structs.replace(held, tags=call.tags or {}, endpoints=(), check="", checks=()))
            kept = await self._write(lambda core: core.registrations.set_tags(call.id, call.tags or {}))
        else:
            with self._driver.step() as core:
                kept = core.registrations.heartbeat(
                    call.id, call.load, call.status, call.check or "", call.output or ""
                )
            await self._until_mirrored()
        await self._forward_all(self._borrowers(call.id), call)
        return kept

    def _borrowers(self, instance_id: ClusterId) -> list[NodeId]:
        return self._core.handoff.borrowers(instance_id) if self._core.state.draining else []

    async def _forward_all(self, nodes: list[NodeId], call: ClustersCall) -> bool:
        """Forward a call to each node, and return True if one succeeded. Errors are ignored.

        A lost heartbeat does no harm: the successor of a failed hub restarts the time to live.
        """
        is_done = False
        for node in nodes:
            with suppress(MpregError):
                await self._forward(node, call)
                is_done = True
        return is_done

    async def _forward(self, node: NodeId, call: ClustersCall) -> Cluster | None:
        kind: type[Cluster | None] = Cluster | None  # type: ignore[assignment]
        how = {"timeout_s": ANSWER_S, "idempotent": call.verb != "deregister"}
        return await self._commands.ask(node, CLUSTERS, call, kind, **how)

    async def _forget_lost(self, call: ClustersCall, *, passed: bool) -> bool:
        """End the report of an instance that another node lost. Only members of the global pool know of all such."""
        state = self._core.state
        if state.settings.tier == "cluster":  # its hub has looked
            return False
        nodes: list[NodeId] = []
        with anyio.move_on_after(ANSWER_S):
            for service in self._with_lost(call.id):
                found = await self._fetcher.gather(GatherCall(service))
                nodes = sorted({it.node for it in found.lost if it.id == call.id} - {state.id})
                if nodes:
                    break
        if not nodes and not passed and state.upper != "global" and state.parent is not None:
            nodes = [state.parent]
        return await self._forward_all(nodes, call)

    def _with_lost(self, instance: str) -> list[str]:
        """The services of which a live member advertises lost instances. Those that name `instance` come first."""
        found = {(group.sample != instance, service) for _, _, service, group in lost_elsewhere(self._core)}
        return list(dict.fromkeys(service for _, service in sorted(found)))

    async def _elsewhere(self, call: ClustersCall, *, passed: bool) -> list[Cluster | None]:
        """Forward a call to the hub that has the instance, and return its reply. Empty if this hub has it, or none."""
        core = self._core
        kind: type[Cluster | None] = Cluster | None  # type: ignore[assignment]
        if core.state.settings.tier == "cluster":
            return [] if passed or call.id in core.registrations.owned else [await self._at_parent(call, kind)]
        until_s = anyio.current_time() + TAKEOVER_S
        refused: set[NodeId] = set()
        while not passed and call.id not in core.registrations.held_keys():
            hub, is_late = await self._holder(call.id, refused), anyio.current_time() >= until_s
            if hub is not None:
                try:
                    return [await self._forward(hub, call)]
                except NoRouteError, RequestTimeoutError, UnavailableError:
                    if is_late:
                        raise
                    if hub not in refused:
                        refused.add(hub)
                        continue
                except NotFoundError:  # it may have moved on this very moment
                    if await self._holder(call.id, refused) in (None, hub):
                        raise
            elif is_late or not core.takeover.is_orphan(call.id):
                break
            await anyio.sleep(LOOK_S)
        if (owner := core.registrations.owner_of(call.id)) not in ("", core.state.id):  # it may have come meanwhile
            return await self._at_owner(owner, call)
        return []

    async def _at_owner(self, owner: NodeId, call: ClustersCall) -> list[Cluster | None]:
        """Forward a call about a mirror. That of an absent owner can only be removed, until the owner returns."""
        member = self._core.state.member(owner)
        if member is not None and member.status != "failed":
            return [await self._forward(owner, call)]
        if call.verb != "deregister":
            raise UnavailableError(
                f"its node {owner} has failed or has no hub; retry at that node", where=f"cluster {call.id}"
            )
        return []

    async def _holder(self, instance_id: ClusterId, refused: Collection[NodeId]) -> NodeId | None:
        """Return another hub that has the instance, preferably one that neither drains nor has `refused` the call.

        A regional hub names only one of the hubs below it that have an instance.
        """
        core = self._core
        holders = [
            (holder.node in refused, member.draining, holder.node)
            for _, member, holder in core.directory.holders(instance_id)
            if holder.kind == "application"
        ]
        is_unknown = not holders and core.state.upper != "global" and not core.takeover.is_orphan(instance_id)
        if is_unknown or (holders and min(holders)[0]):
            found = await self._fetcher.gather(GatherCall(instance_id[:256]))
            nodes = (it.node for it in found.instances if (it.id, it.kind) == (instance_id, "application"))
            holders += ((node in refused, False, node) for node in nodes)
        return next((node for _, _, node in sorted(holders) if node != core.state.id), None)

    async def _at_parent[T](self, call: ClustersCall, kind: type[T]) -> T:
        state = self._core.state
        if state.parent is None or self._core.uplink.is_stranded():
            why = "; ".join(self._core.joining.trouble())
            raise UnavailableError(f"this node has no hub that an instance could register with: {why}", where=state.id)
        return await self._commands.ask(state.parent, CLUSTERS, call, kind)
