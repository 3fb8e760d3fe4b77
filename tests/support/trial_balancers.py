"""The balancer `last`, which takes the last candidate or has a chosen fault, and a plugin that provides it."""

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


SPEC = BalancerSpec(name="last", summary="Takes the last candidate.", options=Options, create=Last)


@hookimpl
def mpreg_balancers():
    return [SPEC]
