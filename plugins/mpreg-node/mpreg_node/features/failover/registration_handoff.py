"""Handoff of registered instances: other hubs serve those of a draining hub until it is back.

The draining hub lends each instance to a successor (`registry/takeover.py`), a few at a time. The draining hub stays
its `home`. When the home hub runs again, the successor returns the instance, also after a takeover. So an application
stays reachable while its hub restarts, and belongs to the same hub afterwards. If the hub never returns, the successor
keeps the instance.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice

import msgspec
from msgspec.structs import replace

from mpreg_client.wire.services import CLUSTERS, ClustersCall
from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import NodeStateChanged
from mpreg_core.errors import NotFoundError
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.registry.registrations import RegistrationStore, Removal
from mpreg_node.features.registry.takeover import Takeover
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled

LOOK_NS = NS_PER_S
ANSWER_NS = 3 * NS_PER_S
TRY_NS = 15 * NS_PER_S
"""Interval at which one guest is offered to a home hub in another region, whose recovery this hub would not see."""

ASKED_MAX = 64
"""Limit of handoffs in flight."""

RETURNED_MS = 3000
"""Uptime after which a home hub has got its instances back from the hubs that ran meanwhile."""


def is_far(state: NodeState, hub: NodeId) -> bool:
    """True for a hub of another region, or an unknown one."""
    known = state.member(hub) or state.summaries().get(hub)
    return known is None or known.region != state.settings.region


class RegistrationHandoff(Feature, Scheduled):
    """Lends instances while this hub drains, and returns the guests of hubs that are back.

    - `_lent`: instance -> the hub that serves it now.
    - `_refused`: instance -> how many hubs refused it. It is the index of the next one to try.
    - `_changed`: the instances that were registered again after they were sent. They are sent again.
    - `_in_flight`: the instances with a pending request.
    """

    def __init__(
        self, state: NodeState, registrations: RegistrationStore, takeover: Takeover, requests: Requests
    ) -> None:
        self._state = state
        self._registrations = registrations
        self._takeover = takeover
        self._requests = requests
        registrations.observers.append(self._on_registration)
        self._lent: dict[ClusterId, NodeId] = {}
        self._changed: set[ClusterId] = set()
        self._refused: dict[ClusterId, int] = {}
        self._in_flight: set[ClusterId] = set()
        self._due_ns = self._try_ns = 0
        self.timed = (self,)
        self.events = {NodeStateChanged: self._on_phase}

    @property
    def due_ns(self) -> int:
        return self._due_ns if self._state.phase == "draining" or self._registrations.guests else NEVER_NS

    def _on_phase(self, _: PoolStack | None, event: NodeStateChanged) -> None:
        self._lent.clear()
        self._changed.clear()
        self._refused.clear()
        self._look_in(0)

    def _look_in(self, delay_ns: int) -> None:
        self._due_ns = self._state.now_ns + delay_ns
        self.reschedule()

    def _on_registration(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        if (before is not None and before.home) or (after is not None and after.home):  # a guest
            self.reschedule()
        if after is None or (after.id not in self._lent and after.id not in self._in_flight):
            return
        if (
            before is None
            or replace(after, load=before.load, status=before.status, check_error=before.check_error) != before
        ):
            self._changed.add(after.id)

    def borrowers(self, instance_id: ClusterId) -> list[NodeId]:
        """The other hubs that serve an instance of this hub. Raises `NotFoundError`."""
        home = self._registrations.home_of(self._registrations.get(instance_id))
        hubs = [it.hub for it in self._registrations.copies(instance_id) if it.is_present and it.home == home != it.hub]
        return list(dict.fromkeys(filter(None, (self._lent.get(instance_id), *hubs))))

    def on_deadline(self) -> None:
        """Lend the remaining instances if this hub drains. Else return the guests."""
        self._look_in(LOOK_NS)
        room = ASKED_MAX - len(self._in_flight)
        if self._state.phase == "draining":
            for instance in list(islice(self.left(), room)):
                home = self._registrations.home_of(instance)
                self._changed.discard(instance.id)
                self._lent.pop(instance.id, None)
                self._request(
                    "lend", self._others(instance)[self._refused.get(instance.id, 0)], replace(instance, home=home)
                )
            return
        self._drop_restored()
        guests = [self._registrations.get(name) for name in sorted(self._registrations.guests - self._in_flight)]
        back = {home for home in {each.home for each in guests} if self._is_usable(home)}
        going = [each for each in guests if each.home in back]
        if self._state.now_ns >= self._try_ns:
            self._try_ns = self._state.now_ns + TRY_NS
            going += {
                each.home: each for each in guests if each.home not in back and is_far(self._state, each.home)
            }.values()
        for instance in going[:room]:
            verb = "heartbeat" if instance.id in self._takeover.reported else "return"
            self._request(verb, instance.home, replace(instance, home=""))

    def _drop_restored(self) -> None:
        """A guest from the journal is out of date if its home hub was back long before this hub."""
        for name in sorted(self._registrations.restored):
            home = self._state.member(self._registrations.get(name).home)
            if home is None:
                continue
            self._registrations.restored.discard(name)
            if self._is_usable(home.id) and home.started_ms + RETURNED_MS < self._state.settings.started_ms:
                self._registrations.release(name)

    def left(self) -> Iterator[Cluster]:
        """Yield the instances that are still to be lent."""
        away = (self._lent.keys() - self._changed) | self._in_flight
        here = (each for each in self._registrations.known() if each.id not in away and not each.owner)
        return (each for each in here if self._refused.get(each.id, 0) < len(self._others(each)))

    def under_way(self) -> list[ClusterId]:
        """The instances for which a request to another hub is open."""
        return sorted(self._in_flight)

    def is_over(self) -> bool:
        """True if this hub has nothing to lend any more."""
        return not self._in_flight and next(self.left(), None) is None

    def _others(self, instance: Cluster) -> list[NodeId]:
        """Return the instance's successors, then the region's hubs in the global pool, which lack its replica."""
        state, stack = self._state, self._state.own_pool()
        me = stack.table.member(state.id) if stack is not None else None
        if me is None:
            return []
        top = state.stack_of("global")
        hubs = [member for member in top.table.present() if member.tier != "cluster"] if top is not None else []
        near = (hub for hub in hubs if hub.region == me.region and not hub.draining and hub.id != me.id)
        others = (hub.id for hub in near if self._takeover.reaches(instance, me, hub))
        return list(dict.fromkeys((*self._takeover.successors(instance, me), *others)))

    def _is_usable(self, hub: NodeId) -> bool:
        member = self._state.member(hub)
        if member is not None and member.status != "left":
            return member.status == "alive" and not member.draining
        summary = self._state.summaries().get(hub)
        return summary is not None and summary.is_usable

    def _request(self, verb: str, hub: NodeId, instance: Cluster) -> None:
        self._in_flight.add(instance.id)
        call = ClustersCall(verb, instance)
        if verb in ("heartbeat", "deregister"):
            call = ClustersCall(verb, id=instance.id, load=instance.load, status=instance.status)
        version = self._registrations.versions.get(instance.id, 0)
        if verb == "lend":
            call.version = version
        on_reply = partial(self._on_reply, verb, hub, instance, version)
        self._requests.ask(on_reply, CLUSTERS, msgspec.json.encode(call), ANSWER_NS, idempotent=True, node=hub)

    def _on_reply(self, verb: str, hub: NodeId, instance: Cluster, version: int, outcome: Outcome) -> None:
        name, code = instance.id, outcome.reply.code
        self._in_flight.discard(name)
        if not self._in_flight:
            self._look_in(0)  # for the next ones
        if verb == "deregister":
            return
        if verb == "lend" and code:
            self._refused[name] = self._refused.get(name, 0) + 1
        elif verb == "lend":
            self._lent[name] = hub
            is_gone = name not in self._registrations.held_keys() and self._registrations.is_tombstoned(
                name, instance.home, version
            )
            if is_gone and not any(it.version > version for it in self._registrations.copies(name)):
                self._request("deregister", hub, instance)  # it was deregistered on its way
        elif code and (verb, code) != ("heartbeat", NotFoundError.code):  # the home hub drains still, or again
            self._look_in(LOOK_NS)
        elif name in self._registrations.guests:
            self._try_ns = 0
            self._registrations.release(name)
