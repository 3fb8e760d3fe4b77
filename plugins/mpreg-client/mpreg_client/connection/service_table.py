"""The services that a client serves: handlers run concurrently, up to a limit, and their results go back to the hub."""

import time
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from mpreg_client.connection.link import Link
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.calls import HandlerPool, HandlerTask, Ran
from mpreg_client.runtime.handler_call import Served, outcome_of
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.frames import Call, Handled, Offer
from mpreg_client.wire.outcomes import NOT_SERVED
from mpreg_core.api.messages import Handler
from mpreg_core.limits import CLIENT_CALLS_MAX
from mpreg_core.names import PARTS

ROUNDING_S = 0.001
"""The hub rounds a budget down. If a call timed out before the hub's deadline, the hub would try another instance."""


class ServiceTable:
    """The handlers by service. Each runs in the `HandlerPool` of the connection on which its call came."""

    def __init__(self) -> None:
        self._served: dict[str, tuple[Served, Slots]] = {}
        self._slots = WeakValueDictionary[str, Slots]()  # also of a removed service whose handlers still run
        self.offers: dict[str, Offer] = {}

    @property
    def for_new_work(self) -> tuple[str, ...]:
        """The names without those that continue open calls, which must stay reachable during a drain."""
        return tuple(service for service in self.offers if not service.startswith(PARTS))

    def add(self, offer: Offer, handler: Handler, shared: Slots | None = None) -> None:
        """Add a service. It replaces an earlier handler of the same name."""
        slots = shared or self._slots.setdefault(offer.service, Slots())
        self._served[offer.service] = Served(handler), slots
        slots.resize(offer.concurrency, is_adaptive=offer.is_adaptive, default=CLIENT_CALLS_MAX)
        self.offers[offer.service] = offer

    def withdraw(self, service: str) -> None:
        """Offer a service no more. Its handler takes the calls that the hub has queued, until `remove`."""
        if self.offers.pop(service, None) is not None:
            self._served[service][1].drain()

    def remove(self, service: str) -> None:
        """Remove the handler of a withdrawn service, unless it is offered again."""
        if service not in self.offers:
            self._served.pop(service, None)

    def take(self, call: Call, calls: HandlerPool, link: Link) -> None:
        """Run a call that came on `link`, and send its result there as soon as the send buffer has room."""

        def ended(*outcome: Any) -> None:
            link.put(Handled(*outcome))

        if call.service not in self._served:
            message = f"the client no longer serves {call.service!r}"
            ended(call.call, NOT_SERVED.code, b"", message, NOT_SERVED.delivered)
            return
        served, slots = self._served[call.service]
        now_s = time.monotonic()
        deadline_s = link.deadline_of(call, now_s)

        async def run(task: HandlerTask) -> Ran:
            outcome = await outcome_of(
                served.handler, call.call, call.service, call.envelope(), call.path, deadline_s, task
            )
            if not link.is_writable:
                await link.wait_writable()
            return outcome

        path = None
        if call.credit > 0:
            path = ServedPath(
                call.credit, partial(link.put_part, call.call, caller=(call.path[:1], call.client)), link.name
            )
            path.buffer, path.windows, path.next_hub = link, link.windows, link.next_hub
        calls.start(call.call, run, deadline_s - now_s + ROUNDING_S, ended, slots, served.context, path)
