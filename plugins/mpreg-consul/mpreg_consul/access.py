"""Grants in Consul's API. They apply to a service's name in the registry, however a request spells it."""

from collections.abc import Hashable
from dataclasses import dataclass, field

from msgspec import structs

from mpreg_core import NODE_SERVICE, Cluster
from mpreg_node import Access, Action, Listener

FILTERED = (b"x-consul-results-filtered-by-acls", b"true")


@dataclass(frozen=True, slots=True)
class Visibility:
    """The services that a caller may see. Callers with equal ones share results, until the node's roles change."""

    view: Hashable = None
    access: Access | None = field(default=None, compare=False, repr=False)

    @staticmethod
    def of(access: Access) -> Visibility:
        """Return that of a caller."""
        return EVERYTHING if access.has_role("viewer") else Visibility(access.view, access)

    def includes(self, service: str) -> bool:
        """True if answers may have the service. Any role sees nodes and their checks."""
        return self.access is None or service == NODE_SERVICE or self.access.may("discover", service)


EVERYTHING = Visibility()


async def authorize(listener: Listener, access: Access, record: Cluster) -> Cluster:
    """Return a record as the caller's. Raises `ForbiddenError`. The tags and the node's checks are not its own."""
    own = tuple(it for it in record.checks if not it.of_node)
    registrant = await listener.authorize(access, structs.replace(record, tags={}, checks=own))
    return structs.replace(record, registrant=registrant)


def require(access: Access, action: Action, record: Cluster) -> None:
    """Raise `ForbiddenError` unless the caller may do this to a registration. It names no hidden service."""
    for service in record.services:
        if service == NODE_SERVICE:
            access.require_role("operator", "changing a node or its checks")
        else:
            is_visible = access.decide("discover", service).is_allowed
            access.require(action, service, "" if is_visible else "using this id")
