"""Desired transport of each pool, and the probes that arrived over a transport on trial.

A node always listens on its sockets, where programs and returning members connect. So only additional transports come
and go. A transport is not a pure state machine, so `transport_swap.py` runs it.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from mpreg_core import PLANES, NodeId, Plane, PoolTier
from mpreg_node.features.swap.messages import TransportProbe
from mpreg_node.features.swap.reconciler import Reconciler
from mpreg_node.features.swap.record import CONFIGURED, Pick
from mpreg_node.kernel.state import NodeState

TRIALS_MAX = 16


class OwnTransports:
    """`wanted` has the transport of each pool.

    `carry(tier)` is called for each change in `wanted`, and `carried` reports the result.
    """

    def __init__(self, state: NodeState, reconciler: Reconciler) -> None:
        self._state = state
        self._reconciler = reconciler
        self.wanted: dict[PoolTier, Pick] = {}
        self._heard: dict[str, set[tuple[NodeId, Plane]]] = {}
        self.carry: Callable[[PoolTier], object] = lambda tier: None

    def follow(self, tier: PoolTier, pick: Pick) -> None:
        """The pool of a tier has decided this."""
        if self.wanted.get(tier, CONFIGURED) != pick:
            self.wanted[tier] = pick
            self.carry(tier)

    def carried(self, tier: PoolTier, own: str, *, follows: bool) -> None:
        """The pool of a tier has the transport `own` at this node from now on. Empty: it uses the sockets.

        `follows` is false if this node cannot do what the pool has decided.
        """
        state, pick = self._state, self.wanted[tier]
        if pick == CONFIGURED or not follows:
            state.swapped.pop((tier, "transport"), None)
        else:
            state.swapped[tier, "transport"] = (self._reconciler.part(tier, "transport", pick),)
        if own != state.settings.relays.get(tier, ""):
            others = {each: name for each, name in state.settings.relays.items() if each != tier}
            state.settings = replace(state.settings, relays={**others, tier: own} if own else others)
            state.announce()

    def on_probe(self, source: NodeId, knock: TransportProbe) -> None:
        """A member reaches this node by a transport that is tried."""
        if knock.trial not in self._heard and len(self._heard) >= TRIALS_MAX:
            del self._heard[next(iter(self._heard))]
        self._heard.setdefault(knock.trial, set()).add((source, knock.plane))

    def heard(self, trial: str) -> tuple[NodeId, ...]:
        """The members that have reached all planes of this node."""
        reached = Counter(node for node, _ in self._heard.get(trial, ()))
        return tuple(sorted(node for node, planes in reached.items() if planes == len(PLANES)))
