"""Tells a hub of another region that its instance was deregistered here while it was away.

Tombstones are replicated within a pool. A hub that had failed over to this region returns to its own pool, where it
would never see them, and would list the instance again.
"""

from functools import partial

import msgspec

from mpreg_client.wire.services import CLUSTERS, ClustersCall
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import InvalidInputError
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.failover.registration_handoff import ANSWER_NS, ASKED_MAX, is_far
from mpreg_node.features.registry.registrations import RegistrationStore, Removal
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

RETRY_NS = 5 * NS_PER_S


class FarTombstones(Feature, Scheduled):
    """`_owed` has each instance with its home hub, until that has the tombstone, or the tombstone has expired."""

    def __init__(self, state: NodeState, registrations: RegistrationStore, requests: Requests) -> None:
        self._state = state
        self._registrations = registrations
        self._requests = requests
        self._owed: dict[tuple[ClusterId, NodeId], None] = {}
        self._due_ns = 0
        self.timed = (self,)
        registrations.observers.append(self._on_registration)

    @property
    def due_ns(self) -> int:
        return self._due_ns if self._owed else NEVER_NS

    def start(self) -> None:
        """An earlier process run may have owed any of the tombstones that it made."""
        for name in self._registrations.deregistered:
            for home in self._registrations.tombstones.get(name, ()):
                if home != self._state.id:
                    self._owe(name, home)

    def _on_registration(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        if removal == "deregistered" and before is not None and before.home and is_far(self._state, before.home):
            self._owe(before.id, before.home)

    def _owe(self, name: ClusterId, home: NodeId) -> None:
        if not self._owed:
            self._due_ns = self._state.now_ns + RETRY_NS
        self._owed[name, home] = None
        self.reschedule()

    def on_deadline(self) -> None:
        """Send the tombstones of the hubs that may be back. Only members of the global pool know which are."""
        state, tombstones = self._state, self._registrations.tombstones
        self._due_ns = state.now_ns + RETRY_NS
        self._owed = {
            (name, home): None for name, home in self._owed if home in tombstones.get(name, ()) and is_far(state, home)
        }
        self.reschedule()
        present, _ = state.known_nodes()
        for name, home in [it for it in self._owed if it[1] in present or state.upper != "global"][:ASKED_MAX]:
            self._owed[name, home] = self._owed.pop((name, home))  # the others go first in the next round
            call = msgspec.json.encode(ClustersCall("tombstone", id=name, version=tombstones[name][home]))
            self._requests.ask(
                partial(self._on_reply, name, home), CLUSTERS, call, ANSWER_NS, idempotent=True, node=home
            )

    def _on_reply(self, name: ClusterId, home: NodeId, outcome: Outcome) -> None:
        if outcome.reply.code in ("", InvalidInputError.code):  # a retry would get the same refusal
            self._owed.pop((name, home), None)
            self.reschedule()
