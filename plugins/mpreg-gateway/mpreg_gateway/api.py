"""The outer part of the feature: relays the connections of other nodes' gateways. It imports that at first use."""

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from mpreg_client.wire.services import GATEWAY_STREAM, GATEWAY_TUNNEL
from mpreg_core import Check, ForbiddenError, InvalidInputError, Request
from mpreg_gateway.counters import Counters
from mpreg_node import FeatureAccess

if TYPE_CHECKING:
    from mpreg_gateway.tunnels.tunnels import Tunnels


class GatewayApi:
    """The node's side of all gateways. `in_flight` counts the requests of its own port."""

    def __init__(self, counters: Counters, access: FeatureAccess) -> None:
        self.counters = counters
        self.access = access
        self._has_check = False
        self.in_flight = 0
        access.count_in_flight(lambda: self.in_flight)
        for service in (GATEWAY_TUNNEL, GATEWAY_STREAM):
            access.serve(service, self._answer)

    @cached_property
    def networks(self) -> tuple[str, ...]:
        """This node's `hubs.application_networks`."""
        return tuple(self.access.in_force()[0].config.hubs.application_networks)

    def report_health(self, check: Callable[[Mapping[str, Check]], Check] | None) -> None:
        """Set the health check `gateway`. None: the port is off. A node that never had one has no such check."""
        if check is not None or self._has_check:
            self._has_check = True
            self.access.node.add_check("gateway", check or (lambda _: Check("healthy", {"listening": ""})))

    @cached_property
    def tunnels(self) -> Tunnels:
        """The ends of tunnels at this node."""
        from mpreg_gateway.tunnels.tunnels import Tunnels

        tunnels = Tunnels(self.access, self.networks)
        self.access.start_soon(tunnels.run)
        return tunnels

    async def _answer(self, request: Request) -> bytes:
        if request.client:
            raise ForbiddenError(f"only nodes may call {request.service}")
        if not isinstance(request.payload, bytes):
            raise InvalidInputError(f"{request.service}: expected a payload of bytes")
        return await self.tunnels.on_call(request.caller, request.payload)
