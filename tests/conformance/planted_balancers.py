"""Balancers with one bug each, and the check that must find it."""

from copy import copy
from itertools import count
from math import nan

from mpreg_core import BalancerSpec
from mpreg_testkit.conformance.stand_ins import LeastBusy, NoOptions


class Copies(LeastBusy):
    def choose(self, now_ns, request, candidates):
        return copy(super().choose(now_ns, request, candidates))


class RanksNan(LeastBusy):
    def rank(self, now_ns, request):
        return request.expected_wait_ns or nan


class CountsItself(LeastBusy):
    def choose(self, now_ns, request, candidates):
        candidates[0].in_flight += 1
        return candidates[0]


class StaysHome(LeastBusy):
    def choose(self, now_ns, request, candidates):
        return next((it for it in candidates if it.region == "here"), None)


class RemembersAll(LeastBusy):
    def choose(self, now_ns, request, candidates):
        vars(self).setdefault("seen", {}).update(dict.fromkeys(it.id for it in candidates))
        return candidates[0]


class ReadsTheClock(LeastBusy):
    def rank(self, now_ns, request):
        return 0 * __import__("time").monotonic()


class SharesATurn(LeastBusy):
    turns = count()

    def rank(self, now_ns, request):
        return next(self.turns)


class Misspells(LeastBusy):
    def on_call_end(self, now_ns, call, outcome):
        pass


def balancer(kind, **more):
    return BalancerSpec(name=kind.__name__.lower(), summary="Planted.", options=NoOptions, create=kind, **more)


PLANTED = (
    ("choices are candidates", balancer(Copies)),
    ("ranks are numbers", balancer(RanksNan)),
    ("inputs stay unchanged", balancer(CountsItself)),
    ("idle instances get work", balancer(StaysHome)),
    ("shares are followed", balancer(LeastBusy, follows_shares=True)),
    ("calls are observed", balancer(Misspells, observes_calls=True)),
    ("memory is bounded", balancer(RemembersAll)),
    ("purity", balancer(ReadsTheClock)),
    ("determinism", balancer(SharesATurn)),
)
