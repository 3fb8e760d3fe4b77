"""Authorizes a request: it needs `call` for the service that it reaches, and `prioritize` for a priority above 0.

A host name has no case, but a grant has, and only the instance's hub knows the registered spelling. So a request is
checked twice: before any lookup, whether some spelling is granted, and then with the service of each ticket.
"""

from collections.abc import Hashable, Iterator
from functools import lru_cache

from mpreg_core import ForbiddenError, Principal, identity_headers
from mpreg_core.names import matches
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.routes.built_in import service_in
from mpreg_node import Access, FeatureAccess


class Permit:
    """The authorization of one request, which adds the caller to its head. Raises `RefusalError`."""

    __slots__ = ("_checked", "_node", "_reached", "_request", "access")

    def __init__(self, access: Access, request: Routed, node: FeatureAccess) -> None:
        self.access = access
        self._request = request
        self._node = node
        self._reached = ""
        self._checked: Hashable = None
        self.renew()
        request.add_fields(_identity_lines(access.principal))

    def renew(self) -> None:
        """Check again if the caller's roles have changed. Raises `RefusalError`."""
        access, request = self.access, self._request
        if access.has_role("operator") or self._checked == (present := (access.roles, access.view)):
            return
        self._checked, self._reached = present, self._reached or self._spelled(request.service)
        try:
            access.require("call", self._reached)
            if request.priority > 0:
                access.require("prioritize", self._reached)
            # An application with several services on one port tells them apart by one of these two headers.
            if not (host := service_in(request.host)):
                access.require_role("operator", "a Host other than NAME.service.mpreg in a tunnel")
            elif host != request.service.lower():
                access.require("call", self._spelled(host))
            for service in request.claimed_services():
                access.require("call", service)
        except ForbiddenError as error:
            raise RefusalError("forbidden", error.message) from None

    def reach(self, service: str) -> None:
        """Check the registered spelling of the service. Raises `RefusalError`, which does not show it."""
        if service != self._reached:
            try:
                self.access.require("call", service, "calling a service of this name in another case")
                if self._request.priority > 0:
                    self.access.require("prioritize", service, "a priority above 0 for this name in another case")
            except ForbiddenError as error:
                raise RefusalError("forbidden", error.message) from None
            self._reached = service

    def redacted(self, refusal: RefusalError) -> RefusalError:
        """Return an error as the caller may see it. A hub's reason for `no_route` may be about another spelling.

        That of a balancer is meant for the caller.
        """
        needs = self._request.needs
        if refusal.code != "no_route" or self.access.has_role("viewer") or (needs is not None and needs.may_refuse):
            return refusal
        why = f"no healthy instance of {self._request.service!r} can be reached by HTTP; see `mpreg services`"
        redacted = RefusalError("no_route", why)
        redacted.is_definite = refusal.is_definite
        return redacted

    def _spelled(self, name: str) -> str:
        """Return a spelling of a name that the caller may call, else the name."""
        return next((it for it in self._spellings(name) if self.access.decide("call", it).is_allowed), name)

    def _spellings(self, name: str) -> Iterator[str]:
        yield name
        section, words = self._node.in_force()[0].config.security.authorization, name.split(".")
        roles = (section.roles[it] for it in self.access.roles if section is not None and it in section.roles)
        for pattern in (it for role in roles for it in role.call if not it.islower() and matches(it.lower(), name)):
            given = {at: word for at, word in enumerate(pattern.split(".")) if word not in ("*", "#")}
            yield ".".join(given.get(at, word) for at, word in enumerate(words))


@lru_cache(maxsize=1_024)
def _identity_lines(principal: Principal | None) -> bytes:
    return "".join(f"{name.title()}: {value}\r\n" for name, value in identity_headers(principal).items()).encode()
