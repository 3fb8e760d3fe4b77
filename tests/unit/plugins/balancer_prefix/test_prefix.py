"""The balancer `prefix`, with instances that have a cache."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from mpreg_balancer_prefix import index
from mpreg_balancer_prefix.plugin import SPEC
from mpreg_core import NS_PER_MS, BalancerContext, affinity_of, ns
from mpreg_testkit import FakeCall, FakeCandidate, FakeRequest

BYTE_NS = 100_000


def text(name, size=4_096):
    return Random(name).randbytes(size)


class Hub:
    """A balancer whose instances need `BYTE_NS` for each byte that they have not seen, and 1 s after that."""

    def __init__(self, *candidates, node="hub", warm_up=True):
        self.candidates = candidates or tuple(FakeCandidate(name, limit=4) for name in "abcd")
        context = BalancerContext(service="chat", node=node, region="here", rng=Random(node), now_ns=0)
        self.machine, self.now_ns, self._ids = SPEC.create(context, SPEC.options()), ns(1), count()
        self.caches, self.slowness = {it.id: set() for it in self.candidates}, Counter()
        for number in range(24 * warm_up):
            self.serve(text(f"{node}{number}", 256 << number % 5))

    def request(self, prompt, **more):
        affinity = prompt and affinity_of(prompt)
        times = {"since_ns": self.now_ns, "deadline_ns": self.now_ns + ns(30)}
        return FakeRequest(id=str(next(self._ids)), affinity=affinity, **{**times, **more})

    def choose(self, request, after_s=0):
        return self.machine.choose(self.now_ns + ns(after_s), request, self.candidates)

    def start(self, prompt):
        call = FakeCall(request := self.request(prompt), self.choose(request).id, self.now_ns)
        self.machine.on_start(self.now_ns, call)
        return call

    def serve(self, prompt):
        """Return the candidate that has served a prompt."""
        call = self.start(prompt)
        it, affinity = self.named(call.candidate_id), call.request.affinity
        prefixes = affinity.prefixes if affinity else ()
        uncached = len(prompt or "") - max((cost for cost, name in prefixes if name in self.caches[it.id]), default=0)
        self.caches[it.id].update(name for _, name in prefixes)
        latency_ns = round((20 * NS_PER_MS + BYTE_NS * uncached) * (self.slowness[it.id] or 1) + it.rtt_ns)
        self.now_ns += latency_ns
        self.machine.on_first_item(self.now_ns, call, latency_ns)
        self.machine.on_end(self.now_ns + ns(1), call, "ok")
        return it

    def named(self, name):
        return next(it for it in self.candidates if it.id == name)


def fill(candidate):
    candidate.state, candidate.in_flight = "full", 4


def test_the_turns_of_a_conversation_stay_together():
    hub = Hub()
    assert len({hub.serve(text("talk", 20_000)[: 2_000 + 300 * turn]) for turn in range(40)}) == 1


def test_a_conversation_stays_although_its_whole_replies_take_long():
    hub, talk = Hub(), text("talk", 20_000)
    holder = hub.serve(talk[:4_000])
    hub.slowness.update(dict.fromkeys("abcd", 50))
    assert {hub.serve(talk[: 4_000 + 300 * turn]) for turn in range(1, 40)} == {holder}


def test_a_request_waits_for_a_full_instance_no_longer_than_its_cache_saves():
    hub = Hub()
    fill(holder := hub.serve(text("talk")))
    request = hub.request(text("talk") + b"more")
    assert [hub.choose(request, after_s) is holder for after_s in (0, 0.35, 0.45)] == [True, True, False]


@pytest.mark.parametrize(("size", "deadline_s"), [(256, 30), (4_096, 0)])
def test_it_does_not_wait_for_little_or_with_little_time(size, deadline_s):
    hub = Hub()
    fill(hub.serve(text("talk", size)))
    assert hub.choose(hub.request(text("talk", size), deadline_ns=hub.now_ns + ns(deadline_s))).state == "free"


def test_under_a_backlog_it_still_passes_up_a_slot():
    hub = Hub()
    fill(holder := hub.serve(text("talk")))
    assert hub.choose(hub.request(text("talk"), since_ns=hub.now_ns - ns(3))) is holder


def test_it_waits_for_a_prefix_that_is_nearly_taken_in_but_not_for_ever():
    hub = Hub()
    holder, request = hub.named(hub.start(text("talk")).candidate_id), hub.request(text("talk") + b"more")
    assert [hub.choose(request, after_s) for after_s in (0, 0.35, 0.7)] == [holder, None, holder]


def test_a_cache_is_worth_a_round_trip_only_if_it_saves_more():
    near, far = FakeCandidate("near", limit=4), FakeCandidate("far", "far", level=1, rtt_ns=150 * NS_PER_MS)
    hub = Hub(near, far)
    fill(near)
    near.in_flight = 1
    for name, size in (("short", 512), ("long", 8_192)):
        hub.machine.on_start(hub.now_ns, call := FakeCall(hub.request(text(name, size)), "far", hub.now_ns))
        hub.machine.on_first_item(hub.now_ns, call, 150 * NS_PER_MS + size * BYTE_NS)
    near.state, near.in_flight = "free", 0
    assert [hub.choose(hub.request(it)) for it in (text("short", 512), text("long", 8_192))] == [near, far]


def test_it_leaves_a_full_region_if_the_wait_is_longer_than_the_round_trip():
    near, far = FakeCandidate("near", limit=4), FakeCandidate("far", "far", level=1, rtt_ns=150 * NS_PER_MS)
    hub = Hub(near, far)
    fill(near)
    assert [hub.choose(hub.request(None, expected_wait_ns=ns(it))) for it in (0.02, 0.2)] == [near, far]


def test_a_prefix_that_all_share_attracts_nobody():
    hub, rng = Hub(), Random(1)
    served = Counter(hub.serve(text("system") + rng.randbytes(rng.randrange(900))) for _ in range(200))
    assert min(served[it] for it in hub.candidates) > 30


def test_a_popular_prefix_gets_no_instance_far_more_than_its_share():
    hub = Hub(*(FakeCandidate(name) for name in "abcd"))
    holder = hub.serve(text("talk"))
    holder.in_flight = 12
    assert hub.choose(hub.request(text("talk"))) is not holder


def test_a_restarted_instance_is_not_waited_for():
    hub = Hub()
    fill(holder := hub.serve(text("talk")))
    holder.ramp = 0.1
    assert hub.choose(hub.request(text("talk"))).state == "free"


def test_it_learns_that_instances_have_no_cache():
    hub = Hub()
    for number in range(40):
        for _ in range(2):
            hub.caches[(holder := hub.serve(text(number, 512 << number % 4))).id].clear()
    fill(holder)
    assert hub.choose(hub.request(text(39))).state == "free"


def test_a_call_that_was_sent_back_leaves_no_prefix():
    hub = Hub()
    hub.machine.on_end(hub.now_ns, call := hub.start(text("talk")), "unserved")
    fill(hub.named(call.candidate_id))
    assert hub.choose(hub.request(text("talk"))).state == "free"


def test_the_hubs_of_a_locality_agree_on_where_a_conversation_is():
    def hub_at(node):
        seen = (FakeCandidate(it, rtt_ns=0.0 if it == node else NS_PER_MS) for it in ("x", "y", "z"))
        return Hub(*seen, node=node)

    hubs = [hub_at(it) for it in "xyz"]
    places = [{hub.serve(text(talk)[: 1_000 * turn]).id for turn, hub in enumerate(hubs, 1)} for talk in range(30)]
    assert {len(it) for it in places} == {1}
    assert set().union(*places) == {"x", "y", "z"}


def test_without_an_affinity_it_follows_capacities_and_keys_and_avoids_a_slow_instance():
    hub = Hub(FakeCandidate("a"), FakeCandidate("b", capacity=3, weight=3), FakeCandidate("slow"), warm_up=False)
    hub.slowness["slow"] = 4
    served = Counter(hub.serve(None).id for _ in range(400))
    assert served["slow"] < 20
    assert 2.3 < served["b"] / served["a"] < 4
    assert {hub.choose(hub.request(None, key=7)).id for _ in range(9)} == {"a"}


def test_an_instance_that_fails_fast_does_not_look_idle():
    hub = Hub(FakeCandidate("a", in_flight=2), FakeCandidate("b", in_flight=3), FakeCandidate("bad", has_erred=True))
    served = Counter(hub.choose(hub.request(None)).id for _ in range(200))
    assert served["bad"] < 1.3 * served["a"]


def test_the_least_recently_used_prefixes_are_forgotten(monkeypatch):
    monkeypatch.setattr(index, "COPIES_MAX", 100)
    hub = Hub()
    fill(hub.serve(text("old")))
    for number in range(6):
        hub.serve(text(number))
    assert hub.choose(hub.request(text("old"))).state == "free"


def test_a_retry_does_not_follow_the_cache_to_an_instance_that_has_failed_it():
    hub = Hub()
    holder = hub.serve(text("talk"))
    hub.machine.on_end(hub.now_ns, hub.start(text("talk")), "error")
    assert {hub.choose(hub.request(text("talk"))) for _ in range(20)} > {holder}


def test_one_slow_claim_does_not_starve_a_hub():
    hub = Hub(*(FakeCandidate(name, rtt_ns=NS_PER_MS) for name in "xy"), warm_up=False)
    call = hub.start(None)
    hub.machine.on_first_item(hub.now_ns + ns(1), call, 20 * NS_PER_MS)
    assert Counter(hub.serve(None).id for _ in range(60))[call.candidate_id] > 15


def test_without_a_limit_a_busy_instance_attracts_only_once_it_has_run_calls_together():
    hub = Hub(*(FakeCandidate(name) for name in "ab"))
    holder = hub.serve(text("talk"))
    holder.in_flight = 1
    assert hub.choose(hub.request(text("talk"))) is not holder
    for it in hub.candidates:
        it.in_flight = 1
    hub.serve(text("other"))
    next(it for it in hub.candidates if it is not holder).in_flight = 0
    assert hub.choose(hub.request(text("talk"))) is holder


def test_latencies_that_are_mostly_noise_make_nobody_wait():
    hub, rng = Hub(warm_up=False), Random(1)
    for number in range(200):
        call = hub.start(text(number, 256 << number % 5))
        hub.machine.on_first_item(hub.now_ns, call, round(rng.expovariate(1 / ns(30))))
    fill(holder := hub.named(call.candidate_id))
    assert hub.choose(hub.request(text(199))) is not holder


def test_the_prompts_of_a_few_applications_spread_to_all_instances():
    hub, rng = Hub(), Random(1)
    served = Counter(hub.serve(text(rng.randrange(2)) + rng.randbytes(rng.randrange(900))) for _ in range(200))
    assert min(served[it] for it in hub.candidates) > 25
