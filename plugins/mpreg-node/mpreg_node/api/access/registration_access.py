"""Authorization of changes to registrations. An id belongs to the roles that may serve all its services."""

from collections.abc import Iterable, Mapping, Sequence

from mpreg_client.wire.instance_checks import check_instance
from mpreg_client.wire.services import ClustersCall
from mpreg_core.api.catalog import Instance
from mpreg_core.api.clusters import NODE_SERVICE, Cluster, Registrant
from mpreg_core.api.identity import ROLES
from mpreg_core.api.models import models_in
from mpreg_core.errors import NotFoundError, UnavailableError
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_node.access.enforcement import Access
from mpreg_node.api.catalog.discovery import reserved_tags
from mpreg_node.api.catalog.instance_fetch import GatherCall, Gathered, InstanceFetcher
from mpreg_node.features.node_core import NodeCore

LOOKUP_S = 1.5
"""Timeout of a lookup. A registration needs two, and must still meet its caller's deadline if a hub is silent."""


def registrant_of(access: Access) -> Registrant | None:
    """Return the team that a registration of this caller belongs to, or None if it may do what an operator may."""
    is_team = not access.has_role("operator") and access.authorization.is_enforced(access.roles)
    return Registrant(tuple(role for role in access.roles if role not in ROLES)) if is_team else None


class RegistrationAccess:
    """Decides at the node that has authenticated the caller. The hub that holds the registration trusts that node."""

    def __init__(self, core: NodeCore, fetcher: InstanceFetcher) -> None:
        self._core = core
        self._fetcher = fetcher

    async def authorize(self, access: Access, call: ClustersCall) -> None:
        """Raise `ForbiddenError` unless the caller may make this call. No error names a service that it may not see.

        Raises `NotFoundError` for an unknown id, and `UnavailableError` if the hub that may have it does not respond.
        """
        if access.has_role("operator"):
            return
        if set(access.roles).issubset(ROLES):
            access.require_role("operator", "changing a registration")
        elif call.verb == "register" and call.cluster is not None:
            await self._register(access, call.cluster)
        elif call.verb in ("deregister", "heartbeat", "maintenance", "set_tags"):
            await self._change(access, call)
        else:
            access.require_role("operator", f"the registry call {call.verb!r:.40}")

    async def _register(self, access: Access, instance: Cluster) -> None:
        name, state = instance.id, self._core.state
        for service in instance.services:
            _require_service(access, service)
        check_instance(instance)
        if any(it.lower().startswith("command:") for it in (instance.check, *(it.address for it in instance.checks))):
            access.require_role("operator", "a health check that runs a command")
        if not instance.owner and any(it.of_node for it in instance.checks):  # an owner replaces them with its own
            access.require_role("operator", "changing the health checks of a node")
        if instance.node == name:
            access.require_role("operator", "registering with the id of a node")
        # A lookup by name falls back to ids, so an id could stand in for a service that has lost its instances.
        is_held = name in self._core.registrations.held_keys()
        lookup = GatherCall(name, limit=1, timeout=LOOKUP_S)  # cached apart: its miss must not hide the new instance
        namesakes = Gathered() if is_held else await self._fetcher.gather(lookup)
        found = await self._find(name)
        others = (
            *found.instances,
            *found.lost,
            *(it for it in namesakes.instances + namesakes.lost if it.service == name),
        )
        _require_all(access, name, _applications(found) or others)
        if not _applications(found) and self._is_granted_by_name(name):
            access.require("serve", name)
        _require_tags(access, instance.tags, _applications(found))
        if state.settings.tier == "cluster" and not is_held and state.parent in (None, *found.unreachable):
            raise _unchecked(name, [state.parent or "the hub"])

    def _is_granted_by_name(self, service: str) -> bool:
        """True if a role may serve this, even if it does not yet. A leading wildcard would reserve every id."""
        roles = self._core.state.settings.authorization.roles.values()
        return any((role.by_verb["serve"].find(service) or "#")[0] not in "*#" for role in roles)

    async def _change(self, access: Access, call: ClustersCall) -> None:
        """An unknown id ends the call here: another team could register it before the call reaches its hub."""
        found = await self._find(call.id)
        affected = _applications(found) or (found.lost if call.verb == "deregister" else [])
        if not affected and found.unreachable:
            raise _unchecked(call.id, found.unreachable)
        if not affected:
            raise NotFoundError(f"there is no instance {call.id!r:.80}", where=self._core.state.id)
        _require_all(access, call.id, affected)
        _require_tags(access, call.tags or {}, affected)
        for model in set(models_in(call.tags or {})).difference(*(models_in(it.tags) for it in affected)):
            access.require_role("operator", f"adding the model {model!r:.80} without registering again")

    async def _find(self, name: str) -> Gathered:
        return await self._fetcher.gather(GatherCall(name[:NAME_CHARACTERS_MAX], timeout=LOOKUP_S, is_id=True))


def _applications(found: Gathered) -> list[Instance]:
    """Clients choose their names, so one with the id of an application must not lock that application's team out."""
    return [it for it in found.instances if it.kind == "application"]


def _require_service(access: Access, service: str, what: str = "") -> None:
    if service == NODE_SERVICE:
        access.require_role("operator", "changing the health checks of a node")
    access.require("serve", service, what)


def _require_all(access: Access, name: str, instances: Iterable[Instance]) -> None:
    for service in sorted({it.service for it in instances}):
        is_visible = access.decide("discover", service).is_allowed
        _require_service(access, service, "" if is_visible else f"using the id {name!r:.80}")


def _require_tags(access: Access, tags: Mapping[str, str], existing: Sequence[Instance]) -> None:
    """A reserved tag may be kept. A new value could forge a node's address, or an entry of another team."""
    for name, value in reserved_tags(tags).items():
        if not any(it.tags.get(name) == value for it in existing):
            access.require_role("operator", f"setting the tag {name}")


def _unchecked(name: str, nodes: Iterable[str]) -> UnavailableError:
    silent = ", ".join(sorted(set(nodes)))
    return UnavailableError(f"cannot check which services use the id {name!r:.80}: {silent} did not respond; retry")
