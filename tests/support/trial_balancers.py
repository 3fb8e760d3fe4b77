"""A plugin with two balancers: `last` takes the last candidate or has a chosen fault, and `erratic` draws lots."""

import time
from copy import copy
from math import nan

from msgspec import Struct

from mpreg_core import BalancerSpec, hookimpl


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


ERRATIC = BalancerSpec(name="erratic", summary="Chooses at random.", options=Options, create=Erratic)
SPEC = BalancerSpec(name="last", summary="Takes the last candidate.", options=Options, create=Last)


@hookimpl
def mpreg_balancers():
    return [SPEC, ERRATIC]
