"""A plugin with three balancers. `last` takes the last candidate or has a chosen fault, `erratic` draws lots, and
`strict` uses all that a spec can declare.
"""

import time
from collections import deque
from copy import copy
from math import nan

from msgspec import Struct

from mpreg_core import BalancerSpec, Refusal, hookimpl


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    fault: str = ""
    delay_s: float = 0.0
    password: str = ""


class Last:
    def __init__(self, context, options):
        self.fault = options.fault
        if self.fault == "create":
            raise KeyError("no model")

    def choose(self, now_ns, request, candidates):
        match self.fault:
            case "raise":
                raise KeyError("price")
            case "exit":
                raise SystemExit(1)
            case "index":
                return 0
            case "copy":
                return copy(candidates[-1])
            case "hold":
                return None
            case "sleep":
                time.sleep(600)
            case "loop":
                while True:
                    self.fault = "loop"
        return candidates[-1]

    def rank(self, now_ns, request):
        return {"nan": nan, "tuple": (1, 2)}.get(self.fault, 7)


class Erratic:
    """Waits, chooses and ranks at random. The header `region` names the only one that a request may go to."""

    def __init__(self, context, options):
        self.rng = context.rng

    def choose(self, now_ns, request, candidates):
        allowed = [it for it in candidates if request.headers.get("region", it.region) == it.region]
        return self.rng.choice([None, *allowed * 4])

    def rank(self, now_ns, request):
        return self.rng.random()


class Strict:
    """Keeps a request in the region of its header `region`, and checks the order of what it hears.

    `open` has its calls, each True after its first item. `heard` has the last ones' requests and events.
    """

    def __init__(self, context, options):
        self.open, self.heard = {}, deque(maxlen=1_000)

    def choose(self, now_ns, request, candidates):
        region = request.headers.get("region")
        if region == "raise":
            raise KeyError(region)
        if not (allowed := [it for it in candidates if region in (None, it.region)]):
            return Refusal(f"no instance in {region}", is_temporary=region in ("us", "eu", "ap"))
        return min((it for it in allowed if it.state != "full"), key=lambda it: (it.level, it.in_flight), default=None)

    def rank(self, now_ns, request):
        return -request.priority

    def on_start(self, now_ns, call):
        assert call not in self.open
        self.open[call], it = False, call.request
        self.heard.append(("start", call.candidate_id, it.id, it.caller, it.size, it.affinity))

    def on_first_item(self, now_ns, call, latency_ns):
        assert not self.open[call]
        self.open[call] = True
        self.heard.append(("item", latency_ns))

    def on_end(self, now_ns, call, outcome):
        del self.open[call]
        self.heard.append(("end", outcome))


STRICT = BalancerSpec(
    name="strict",
    summary="Refuses and observes.",
    options=Options,
    create=Strict,
    observes_calls=True,
    may_refuse=True,
    queues_by_caller=True,
    uses_affinity=True,
    http_headers=("Region",),
)
ERRATIC = BalancerSpec(name="erratic", summary="Chooses at random.", options=Options, create=Erratic)
SPEC = BalancerSpec(name="last", summary="Takes the last candidate.", options=Options, create=Last)


@hookimpl
def mpreg_balancers():
    return [SPEC, ERRATIC, STRICT]
