"""An instance in a replay: its slots, its queue and its cache."""

from collections.abc import Callable, Sequence
from functools import partial

from mpreg_node.kernel.actions import Invoke
from mpreg_testkit.sim.application import Application, Done
from mpreg_testkit.traces.cache import PrefixCache
from mpreg_testkit.traces.model import Instance, Request, Work, work_of


class Server:
    """A call's payload is the index of its request. `on_first_item` gets that index, this server and its work."""

    def __init__(
        self,
        instance: Instance,
        requests: Sequence[Request],
        later: Callable[[float, Done], None],
        on_first_item: Callable[[int, Server, Work], None],
    ) -> None:
        self.instance = instance
        self.application = Application(instance.slots, self._begin, later)
        self._requests = requests
        self._later = later
        self._on_first_item = on_first_item
        self._cache = PrefixCache(instance.cache)

    def _begin(self, action: Invoke) -> float:
        request = self._requests[row := int(action.payload)]
        work = work_of(request, self.instance, self._cache.match(request.prefixes))
        self._later(min(work.first_item_s, work.cost_s), partial(self._end_prefill, action, row, work))
        return work.cost_s

    def _end_prefill(self, action: Invoke, row: int, work: Work) -> None:
        if self.application.runs(action):
            self._cache.add(self._requests[row].prefixes)
            self._on_first_item(row, self, work)
