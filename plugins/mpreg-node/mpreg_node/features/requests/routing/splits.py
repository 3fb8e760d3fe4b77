"""Traffic splits: follows the `split` of each service policy, and assigns requests to its shares."""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from math import sqrt

from msgspec import structs

from mpreg_client.wire.selectors import stable_hash
from mpreg_core.contracts.events import StateChanged
from mpreg_node.features.registry.dimensions import OwnDimensions
from mpreg_node.features.registry.policies import SERVICE_POLICY, ServicePolicy, SplitShare
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.routing.rendezvous import uniform
from mpreg_node.features.requests.routing.subsets import EVERY_INSTANCE, Selection, Subset
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState

STEP = sqrt(2) - 1
"""Turns are a low-discrepancy sequence. With the balancer's own step, a share would always meet the same instances."""


class TrafficSplit:
    """The shares of one service, as intervals of [0, 1) in the policy's order. The rest comes last.

    `fallbacks` are the shares that get any requests, the largest first.
    """

    def __init__(self, service: str, shares: Sequence[SplitShare], turn: float) -> None:
        named = tuple(tuple(sorted(it.tags.items())) for it in shares)
        rest = Subset(without=named)
        self.names = rest.names
        self._subsets = (*map(Subset, named), rest)
        self._bounds = [percent / 100 for percent in accumulate(it.percent for it in shares)]
        percents = (*(it.percent for it in shares), round(100 - sum(it.percent for it in shares), 9))
        by_size = sorted(zip(percents, self._subsets, strict=True), key=lambda it: -it[0])
        self.fallbacks = [subset for percent, subset in by_size if percent > 0]
        self._seed = stable_hash(f"split of {service}")
        self._turn = turn

    def draw(self, key: int) -> Subset:
        """Return the share of a key, which is the same at all nodes, or else that of the next turn."""
        if not key:
            self._turn = (self._turn + STEP) % 1
        return self._subsets[bisect_right(self._bounds, uniform(key, self._seed) if key else self._turn)]


class Splits(Feature):
    """The splits by service. `keys` lists the keys of all service policies, and `policy_of` reads one service's."""

    def __init__(
        self,
        state: NodeState,
        dimensions: OwnDimensions,
        keys: Callable[[], Iterable[str]],
        policy_of: Callable[[str], ServicePolicy | None],
    ) -> None:
        self._dimensions = dimensions
        self._keys = keys
        self._policy_of = policy_of
        self._rng = state.stream("splits")
        self.services: dict[str, TrafficSplit] = {}
        self.events = {StateChanged: self._on_key}

    def start(self) -> None:
        for key in self._keys():
            self._read(key)

    def assign(self, flow: FlowKey, *, is_largest: bool = False) -> FlowKey:
        """Return the flow with its share, unless it has one, or its caller has chosen by a tag of the split.

        With `is_largest`, it gets the largest share, and takes no turn.
        """
        split = self.services.get(flow.service)
        if split is None or not flow.is_open:
            return flow
        it = flow.selection or Selection()
        if it.subset is not None or any(name in split.names for name, _ in it.tags):
            return flow
        subset = split.fallbacks[0] if is_largest else split.draw(it.key)
        return structs.replace(flow, selection=structs.replace(it, subset=subset))

    def renew(self, flow: FlowKey) -> FlowKey:
        """Return the flow of a waiting request with a new share, if the policy no longer gives its own any requests."""
        it, split = flow.selection, self.services.get(flow.service)
        if flow.hub or not flow.is_open or (split is not None and it is not None and it.subset in split.fallbacks):
            return flow
        if it is not None and it.subset is not None:
            flow = structs.replace(flow, selection=structs.replace(it, subset=None))
        return self.assign(flow)

    def preferences(self, service: str, subset: Subset) -> Iterable[Subset]:
        """Return a share and those that stand in for it, best first."""
        split = self.services.get(service)
        return dict.fromkeys((subset, *(split.fallbacks if split is not None else ()), EVERY_INSTANCE))

    def _on_key(self, _: object, event: StateChanged) -> None:
        if event.key.startswith(SERVICE_POLICY.prefix):
            self._read(event.key)

    def _read(self, key: str) -> None:
        service = key.removeprefix(SERVICE_POLICY.prefix)
        policy = self._policy_of(service)
        if policy is not None and policy.split:
            split = self.services[service] = TrafficSplit(service, policy.split, self._rng.random())
            self._dimensions.set_split(service, tuple(sorted(split.names)))
        elif self.services.pop(service, None) is not None:
            self._dimensions.set_split(service, ())
