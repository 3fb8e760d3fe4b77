"""The ideal queue: one queue for all regions, without a network, whose head takes the fastest free slot.

It serves by priority, then in the order of arrival. It ignores keys, weights and policies, and knows no cost in
advance. So it is a reference, and not a bound.
"""

from collections.abc import Sequence
from heapq import heappop, heappush
from math import inf

from mpreg_testkit.traces.model import Instance, Request, Result

WAIT_SHARE = 0.4
"""It refuses a request that has waited this share of its timeout. Without that, all would time out under overload."""


def ideal_queue(requests: Sequence[Request], instances: Sequence[Instance], timeout_s: float) -> list[Result]:
    """Return the result of each request. They must be in the order of arrival."""
    results = [Result(it, "overloaded") for it in requests]
    free: dict[str, list[tuple[float, int]]] = {it.region: [] for it in instances}  # heaps of (-speed, instance)
    for number, it in enumerate(instances):
        heappush(free[it.region], (-it.speed, number))
    slots = [it.slots for it in instances]
    running: list[tuple[float, int]] = []  # (end, instance)
    waiting: list[tuple[int, int]] = []  # (-priority, request)

    def take_slot(home: str) -> int:
        region = min(filter(free.get, free), key=lambda region: (free[region][0][0], region != home))
        number = free[region][0][1]
        slots[number] -= 1
        if not slots[number]:
            heappop(free[region])
        return number

    def start_waiting(now_s: float) -> None:
        while waiting and any(free.values()):
            request = requests[row := heappop(waiting)[1]]
            if (waited_s := now_s - request.arrival_s) > WAIT_SHARE * timeout_s:
                continue
            instance = instances[number := take_slot(request.region)]
            took_s = waited_s + request.cost_s / instance.speed
            heappush(running, (request.arrival_s + min(took_s, timeout_s), number))
            served = Result(request, "", waited_s + request.first_item_s / instance.speed, instance)
            results[row] = served if took_s <= timeout_s else Result(request, "timeout")

    def run_until(until_s: float) -> None:
        while running and running[0][0] <= until_s:
            end_s, number = heappop(running)
            if not slots[number]:
                heappush(free[instances[number].region], (-instances[number].speed, number))
            slots[number] += 1
            start_waiting(end_s)

    for row, request in enumerate(requests):
        run_until(request.arrival_s)
        heappush(waiting, (-request.priority, row))
        start_waiting(request.arrival_s)
    run_until(inf)
    return results
