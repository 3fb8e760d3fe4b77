"""Sends the requests of a trace as the gateway does: the node picks an instance, and the bytes go there directly.

Each response is streamed, so the node learns of its first item and of its end. Connections cost nothing.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from mpreg_core import NS_PER_MS, NodeId, ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.health.breakers import Result as Verdict
from mpreg_node.features.requests.proxies.calls import ProxiedCall
from mpreg_node.features.requests.proxies.messages import Ticket
from mpreg_node.kernel.actions import Invoke
from mpreg_testkit.sim.world import World
from mpreg_testkit.traces.envelopes import SERVICE, envelope_of
from mpreg_testkit.traces.model import Instance, Request, Result, Work
from mpreg_testkit.traces.server import Server

CLIENT = "client"
"""All callers at a hub share one address. So they do not take turns, unless a balancer makes them."""

PROGRESS_S = 2.0
"""The gateway tells the node this often that a response still moves."""


@dataclass(slots=True)
class _Call:
    """`way_s` is half the round trip to its instance. It has a `success` from its first item on."""

    hub: NodeId
    at_node: ProxiedCall
    sent_ns: int
    way_s: float = 0.0
    success: Result | None = None


class GatewayCalls:
    """`results` has those of the requests that have ended, by their indexes."""

    def __init__(self, world: World, requests: Sequence[Request], timeout_s: float) -> None:
        self.results: dict[int, Result] = {}
        self._world, self._requests, self._timeout_ms = world, requests, ns(timeout_s) // NS_PER_MS
        self._servers: dict[str, Server] = {}
        self._open: dict[int, _Call] = {}

    def serve(self, hub: NodeId, endpoint: str, instance: Instance) -> None:
        """Start an instance. Its hub carries none of its calls."""
        self._servers[endpoint] = Server(instance, self._requests, self._world.later, self._on_first_item)

    def send(self, hub: NodeId, row: int) -> None:
        """Send a request to the gateway of a hub."""
        self._world.command(hub, partial(self._admit, hub, row))

    def _admit(self, hub: NodeId, row: int, core: NodeCore) -> None:
        it = envelope_of(request := self._requests[row])
        call = core.proxies.open(
            "gateway",
            SERVICE,
            CLIENT,
            self._timeout_ms,
            self._timeout_ms,
            request.priority,
            it.headers,
            it.selector,
            idempotent=False,
            wait_for_ready=False,
            has_upload=False,
            keep_alive_ms=0,
            identity=it.identity,
            size=it.size,
        )
        self._open[row] = _Call(hub, call, self._world.now_ns)
        core.proxies.wait(lambda _: self._world.later(0, partial(self._forward, row)), call.request.id)

    def _forward(self, row: int) -> None:
        world, call = self._world, self._open[row]
        outcome = call.at_node.outcome
        if not isinstance(outcome, Ticket):
            assert outcome is not None
            self._end(row, None, outcome.code)
            return
        if outcome.hub != call.hub:
            call.way_s = seconds(world.network.round_trip_ns(call.hub, outcome.hub)) / 2
        deadline_ns = call.sent_ns + self._timeout_ms * NS_PER_MS
        left_s = max(0.0, seconds(deadline_ns - world.now_ns))
        action = Invoke(str(row), SERVICE, b"%d" % row, (), deadline_ns)
        on_last_item = partial(world.later, call.way_s, partial(self._end, row, "ok", ""))
        world.later(
            call.way_s, partial(self._servers[outcome.endpoint].application.invoke, action, left_s, on_last_item)
        )
        world.later(left_s, partial(self._end, row, "abandoned", "timeout"))

    def _on_first_item(self, row: int, server: Server, work: Work) -> None:
        if (call := self._open.get(row)) is not None:
            latency_s = seconds(self._world.now_ns - call.sent_ns) + call.way_s
            call.success = Result(self._requests[row], "", latency_s, server.instance, work.cached)
            self._world.later(call.way_s, partial(self._on_body, row))

    def _on_body(self, row: int) -> None:
        if (call := self._open.get(row)) is not None:
            self._world.command(call.hub, lambda core: core.proxies.on_response(call.at_node.request.id, True))
            self._world.later(PROGRESS_S, partial(self._on_body, row))

    def _end(self, row: int, verdict: Verdict | None, code: str) -> None:
        if (call := self._open.pop(row, None)) is None:
            return
        result = Result(self._requests[row], code) if code else call.success
        assert result is not None  # the first item comes before the last
        self.results[row] = result
        if call.at_node.has_body:  # an instance that responds is not to blame if its caller leaves
            verdict = "ok"
        timeout_ms = self._timeout_ms if verdict == "abandoned" else 0
        self._world.command(
            call.hub, lambda core: core.proxies.end(call.at_node.request.id, verdict, "", code, timeout_ms)
        )
