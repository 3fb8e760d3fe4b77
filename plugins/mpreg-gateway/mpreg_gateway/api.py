"""The outer part of the feature: answers the gateways of other nodes. It imports the rest at their first call."""

from functools import cached_property
from typing import TYPE_CHECKING

from mpreg_client.wire.services import GATEWAY, GATEWAY_PICK, GATEWAY_REPORT
from mpreg_core import Check, ForbiddenError, InvalidInputError, Request
from mpreg_gateway.counters import Counters
from mpreg_node import FeatureAccess

if TYPE_CHECKING:
    from mpreg_gateway.hubs.tickets import Resolver
    from mpreg_gateway.hubs.tunnels import Tunnels
    from mpreg_node import LoadBalancer


class GatewayApi:
    """The node's side of all gateways. `in_flight` counts the requests of its own port."""

    def __init__(self, counters: Counters, access: FeatureAccess) -> None:
        self.counters = counters
        self.access = access
        self._has_check = False
        self.in_flight = 0
        access.count_in_flight(lambda: self.in_flight)
        for service in GATEWAY:
            access.serve(service, self._answer)

    @cached_property
    def networks(self) -> tuple[str, ...]:
        """This node's `hubs.application_networks`."""
        return tuple(self.access.in_force()[0].config.hubs.application_networks)

    @cached_property
    def balancer(self) -> "LoadBalancer":
        """The node's load balancer."""
        from mpreg_node import LoadBalancer

        return LoadBalancer(self.access.node, "gateway")

    @cached_property
    def resolver(self) -> "Resolver":
        """Turns picks into instances."""
        from mpreg_gateway.hubs.tickets import Resolver

        return Resolver(self.balancer, self.access, self.networks)

    def report_health(self, check: Check | None) -> None:
        """Set the health check `gateway`. None: the port is off. A node that never had one has no such check."""
        if check is not None or self._has_check:
            self._has_check = True
            self.access.node.add_check("gateway", lambda _: check or Check("healthy", {"listening": ""}))

    @cached_property
    def _tunnels(self) -> "Tunnels":
        from mpreg_gateway.hubs.tunnels import Tunnels

        tunnels = Tunnels(self.balancer, self.networks, self.access.start_soon)
        self.access.start_soon(tunnels.run)
        return tunnels

    async def _answer(self, request: Request) -> bytes:
        if request.client:
            raise ForbiddenError(f"only nodes may call {request.service}")
        if not isinstance(request.payload, bytes):
            raise InvalidInputError(f"{request.service}: expected a payload of bytes")
        if request.service == GATEWAY_PICK:
            return await self.resolver.on_pick(request.payload)
        if request.service == GATEWAY_REPORT:
            return self.resolver.on_report(request.caller, request.payload)
        return await self._tunnels.on_call(request.caller, request.payload)
