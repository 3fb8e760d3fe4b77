"""Sends the requests of a trace as unary calls, which the hubs carry. Nodes see only the end of each."""

from collections.abc import Sequence
from functools import partial

from mpreg_core import NodeId, ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_testkit.sim.world import World
from mpreg_testkit.traces.envelopes import SERVICE, envelope_of
from mpreg_testkit.traces.model import Instance, Request, Result, Work
from mpreg_testkit.traces.server import Server


class UnaryCalls:
    """`results` has those of the requests that have ended, by their indexes."""

    def __init__(self, world: World, requests: Sequence[Request], timeout_s: float) -> None:
        self.results: dict[int, Result] = {}
        self._world, self._requests, self._timeout_s = world, requests, timeout_s
        self._served: dict[int, tuple[Instance, Work]] = {}

    def serve(self, hub: NodeId, endpoint: str, instance: Instance) -> None:
        """Start an instance at a hub."""
        server = Server(instance, self._requests, self._world.later, self._on_first_item)
        self._world.nodes[hub].applications[endpoint] = server.application

    def send(self, hub: NodeId, row: int) -> None:
        """Send a request from a caller at a hub."""
        self._world.command(hub, partial(self._ask, row))

    def _ask(self, row: int, core: NodeCore) -> None:
        it = envelope_of(request := self._requests[row])
        core.requests.ask(
            partial(self._end, row),
            SERVICE,
            b"%d" % row,
            ns(self._timeout_s),
            selector=it.selector,
            priority=request.priority,
            identity=it.identity,
            headers=it.headers,
        )

    def _on_first_item(self, row: int, server: Server, work: Work) -> None:
        self._served[row] = server.instance, work

    def _end(self, row: int, outcome: Outcome) -> None:
        request = self._requests[row]
        if outcome.reply.code:
            self.results[row] = Result(request, outcome.reply.code)
        else:
            instance, work = self._served.pop(row)
            latency_s = seconds(outcome.duration_ns) - (work.cost_s - work.first_item_s)
            self.results[row] = Result(request, "", latency_s, instance, work.cached)
