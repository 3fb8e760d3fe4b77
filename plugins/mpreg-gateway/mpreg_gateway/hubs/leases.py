"""The slots that a gateway holds at other hubs.

Tickets cannot be fetched in advance if an instance has a limit of `streams`, which all gateways share, or if a balancer
must see each request. The gateway then asks for each ticket, and the hubs count it until its lease ends or expires.
"""

import time
from contextlib import suppress

from anyio.abc import TaskGroup

from mpreg_client.wire.services import GATEWAY_REPORT
from mpreg_core import MpregError
from mpreg_gateway.hubs.calls import Report, Ticket, ask
from mpreg_gateway.hubs.tickets import RENEW_S, REPORT_S
from mpreg_node import FeatureAccess

NEEDED_S = 10.0
"""A service returns to fetched tickets after this time without one that needs a lease."""


class Leases:
    """The leases of one gateway. `services` are those that need them, each with the time of the last sign."""

    def __init__(self, access: FeatureAccess, tasks: TaskGroup) -> None:
        self._access, self._tasks = access, tasks
        self.services: dict[str, float] = {}
        self._held: dict[tuple[str, str], None] = {}
        self._ended: dict[str, list[str]] = {}  # by node, until they are sent
        self._renew_at = 0.0

    def on_needed(self, service: str) -> None:
        self.services[service] = time.monotonic()

    def hold(self, ticket: Ticket) -> None:
        """Renew the leases of a ticket until `release`."""
        self._held.update(dict.fromkeys(ticket.leases))

    def release(self, ticket: Ticket) -> None:
        """Free the slots of a ticket at once, because other requests may wait for them."""
        for node, lease in filter(self._held.__contains__, ticket.leases):
            del self._held[node, lease]
            if node not in self._ended:
                self._tasks.start_soon(self._send, node, [])
            self._ended.setdefault(node, []).append(lease)

    def sweep(self, now: float) -> None:
        """Renew the leases, if that is due."""
        if now >= self._renew_at:
            self._renew_at = now + RENEW_S
            self.services = {name: at for name, at in self.services.items() if now < at + NEEDED_S}
            by_node: dict[str, list[str]] = {}
            for node, lease in self._held:
                by_node.setdefault(node, []).append(lease)
            for node, held in by_node.items():
                self._tasks.start_soon(self._send, node, held)

    async def _send(self, node: str, held: list[str]) -> None:
        with suppress(MpregError):  # a lease that is not renewed ends too
            await ask(
                self._access, node, GATEWAY_REPORT, Report([], None, held, self._ended.pop(node, [])), None, REPORT_S
            )
