"""A proxy's requests to instances that are 150 ms away: their round trips, and the slots that a hub lends."""

from random import Random

import pytest
from fleets import with_defaults
from proxied import FarModels, proxied

from mpreg_client.wire.selectors import selector_of
from mpreg_core import model_tag
from mpreg_node.features.requests.proxies import picks

pytestmark = pytest.mark.slow

FIRST_NODES = pytest.mark.parametrize("at", ["r-us", "c-1"])


@pytest.fixture
def models():
    return FarModels(with_defaults)


def in_flight(models, hub):
    health = models.core(hub).requests.locator.planner.breakers.services["pay"]
    return [(it.in_flight, it.limiter.lent) for it in health.backends.values()]


def poisson(models, at, rate, mean_s, seconds, seed):
    rng = Random(seed)
    for _ in range(round(rate * seconds)):
        cost_s = rng.uniform(0.3, 1.7) * mean_s
        models.world.later(rng.uniform(0, seconds), lambda cost_s=cost_s: models.ask(at, cost_s))


@FIRST_NODES
@pytest.mark.parametrize("streams", [None, 2, 16])
def test_a_request_takes_one_round_trip_also_after_a_pause(models, at, streams):
    models.place("l-eu-1", streams=streams)
    models.ask(at, 0.01, 2)
    later = [models.ask(at, 0.01, pause_s) for pause_s in (0.2, 0.2, 2.5, 7, 25, 1)]
    assert max(it.waited_s for it in later) < 1.05 * models.rtt_s
    models.world.run(40)
    assert in_flight(models, "l-eu-1") == [(0, 0)]
    assert not any(node.core.proxies.parts.tickets.timers for node in models.world.nodes.values())


@pytest.mark.parametrize("at", ["r-us", "l-us-2", "c-1"])
def test_the_first_burst_with_a_tag_spills_to_a_region_that_has_not_reported_its_tags_yet(models, at):
    near, far = models.place("l-us-1", "l-eu-1", streams=2, tags=model_tag("a"))
    burst = [models.ask(at, 5, 0.002, selector=selector_of(model_tag("a"), None, None)) for _ in range(4)]
    models.finish()
    assert (sorted(it.instance for it in burst), max(it.waited_s for it in burst) < 1) == ([near, near, far, far], True)


def test_without_keep_alive_no_slot_stays_idle_at_a_far_node(models):
    models.place("l-eu-1", streams=16)
    models.ask("r-us", 0.01, 7 * models.rtt_s, keep_alive_s=0)
    assert (models.calls[0].code, in_flight(models, "l-eu-1")) == ("", [(0, 0)])


def test_a_hub_between_a_proxy_and_the_instance_lends_nothing(models):
    models.place("l-eu-1", streams=2)
    models.ask("c-1", 5, 2)
    leases = {name: node.core.proxies.leases._leases.values() for name, node in models.world.nodes.items()}
    lends = {name: any(it.lending for it in held) for name, held in leases.items() if held}
    assert lends == {"l-us-1": False, "r-us": False, "r-eu": False, "l-eu-1": True}


def test_a_near_hub_lends_nothing(models):
    models.place("l-us-2", streams=1)
    models.ask("l-us-1", 0.01, 1)
    assert in_flight(models, "l-us-2") == [(0, 0)]


@FIRST_NODES
def test_a_slot_passes_from_call_to_call_by_priority(models, at):
    (name,) = models.place("l-eu-1", streams=2)
    models.ask(at, 0.01, 2)
    for _ in range(2):
        models.ask(at, 3, 0.5)
    waiting = [models.ask(at, 0.3, 0.05, priority=number % 3) for number in range(24)]
    models.finish()
    order = sorted(waiting, key=lambda it: it.answered_ns)
    assert order == sorted(waiting, key=lambda it: -it.call.request.envelope.priority)
    took_s = (order[-1].answered_ns - order[1].answered_ns) / 1e9
    assert (took_s < 11 * (0.3 + 1.1 * models.rtt_s), models.most[name]) == (True, 2)


def test_a_backlog_that_began_at_the_hub_moves_on_to_kept_slots(models):
    models.place("l-eu-1", streams=2)
    for _ in range(10):
        models.ask("r-us", 0.15)
    poisson(models, "r-us", 6, 0.15, 30, seed=1)  # claims alone would serve 4.4 a second
    models.world.run(30.1)
    assert sum(it.code is None for it in models.calls) < 20


@pytest.mark.parametrize("is_spare", [True, False])
def test_a_hub_recalls_a_slot_for_another_caller(models, is_spare):
    models.place("l-eu-1", streams=2)
    models.ask("r-us", 0.01, 2), models.ask("l-eu-1", 60, 0.1)
    for _ in range(0 if is_spare else 20):
        models.ask("r-us", 0.2, 0.01)
    first = models.ask("l-eu-1", 0.01, 20)
    assert first.waited_s < 1.1 * models.rtt_s + (not is_spare) * 0.8
    models.ask("r-us", 0.01, 1), models.ask("l-eu-1", 0.01, 1), models.ask("r-us", 0.01, 1)
    assert models.ask("l-eu-1", 0.01, 1).waited_s < 0.01, "a contested slot is not lent again"


@pytest.mark.parametrize(("streams", "idle"), [(1, 0), (2, 1), (5, 2), (16, 3)])
def test_other_nodes_keep_one_idle_slot_each_and_leave_half(models, streams, idle):
    models.place("l-eu-1", streams=streams)
    for at in ("r-us", "c-1", "r-ap"):
        for _ in range(min(3, streams - idle)):
            models.ask(at, 0.5)
        models.world.run(4)
    assert in_flight(models, "l-eu-1") == [(0, idle)]


@FIRST_NODES
@pytest.mark.parametrize("after_s", [0.02, 0.06, 0.1, 0.14])
def test_a_request_that_ends_while_its_claim_is_answered_leaves_no_lease(models, at, after_s):
    models.place("l-eu-1", streams=1)
    models.ask(at, 0.01, 0.55), models.ask("l-eu-1", 0.01, 1), models.ask(at, 0.01, 1)  # slots are contested now
    call = proxied(models, at)
    models.world.run(after_s)
    models.world.command(at, lambda core: core.proxies.end(call.request.id, None, "", None, 0))
    models.world.run(models.rtt_s)
    assert in_flight(models, "l-eu-1") == [(0, 0)]


def test_a_node_that_drains_gives_its_slot_back(models):
    models.place("l-eu-1", streams=2)
    models.ask("c-1", 0.01, 2)
    models.world.command("c-1", lambda core: core.state.set_phase("draining"))
    models.world.run(models.rtt_s)
    assert in_flight(models, "l-eu-1") == [(0, 0)]


@pytest.mark.parametrize("seed", [4, 16, 18])
def test_no_claim_starves_at_the_hub_while_its_node_keeps_the_slot(models, seed):
    (name,), rng = models.place("r-eu", streams=4), Random(seed)
    for step in range(1_500):
        if step == 300:
            models.place("r-eu", id=name, endpoints=(f"http://{name}",), streams=1)
        if sum(it.code is None for it in models.calls) < 6:
            models.ask("g", rng.uniform(0.05, 0.3), timeout_s=8)
        models.world.run(0.01)
    models.finish()
    assert {it.code for it in models.calls} == {""}


def test_no_kept_slot_leads_to_an_instance_that_has_become_unhealthy(models):
    (first,) = models.place("l-eu-1", streams=1)
    models.ask("r-us", 0.01, 2)
    for _ in range(20):
        models.ask("r-us", 0.2, 0.01)
    (other,) = models.place("l-eu-1", streams=1)
    models.report(first, status="unhealthy")
    since_ns = models.world.now_ns
    models.finish()
    assert {it.instance for it in models.calls if it.answered_ns > since_ns} == {other}


@pytest.mark.parametrize("fault", ["crash", "disconnect"])
def test_the_slots_of_a_lost_node_are_free_after_five_seconds(models, fault):
    models.place("l-eu-1", streams=2)
    models.ask("c-1", 0.01, 2), models.ask("l-eu-1", 60, 0.1)
    getattr(models.world, fault)("c-1")
    assert 0 < models.ask("l-eu-1", 0.01, 6).waited_s <= 5


@pytest.mark.parametrize("streams", [None, 4])
def test_a_request_outlasts_a_silence_of_its_hub_that_is_longer_than_one_call(models, streams):
    models.place("l-eu-1", streams=streams)
    models.ask("r-us", 0.01, 1, keep_alive_s=0), models.ask("r-us", 0.01, 1, keep_alive_s=0)
    models.world.pause("l-eu-1")
    models.world.run(0.8)
    late = models.ask("r-us", 0.01, 3.2, keep_alive_s=0)
    models.world.resume("l-eu-1")
    models.finish()
    assert (late.code, late.waited_s > 3) == ("", True)


@pytest.mark.timeout(20)
def test_a_request_that_waits_for_an_instance_ends_if_its_hub_has_no_route(models, monkeypatch):
    models.place("l-eu-1", concurrency=1)
    models.ask("r-us", 0.01, 1)
    running = proxied(models, "r-us")
    waiting = models.ask("r-us", 0.01, 0.4, timeout_s=10)
    assert (waiting.call.request.state, len(waiting.call.request.search.deferred)) == ("queued", 1)
    monkeypatch.setattr(picks, "next_hop", lambda *_: "no route")
    models.world.command("r-us", lambda core: core.proxies.end(running.request.id, "ok", "", "", 0))
    models.finish()
    assert waiting.code == "no_route"


@pytest.mark.parametrize("seed", range(4))
def test_all_proxies_together_keep_a_limit_of_streams(models, seed):
    rng = Random(seed)
    limit = rng.choice((1, 2, 4))
    names = models.place(*rng.sample(("l-eu-1", "l-eu-2", "r-ap", "l-us-1"), rng.choice((1, 2))), streams=limit)
    for at in rng.sample(("c-1", "r-us", "l-eu-1", "l-ap-1"), 3):
        poisson(models, at, rng.choice((0.1, 0.4)) * limit, 0.5, 20, seed=rng.random())
    models.world.run(20.1)
    models.finish()
    assert ({it.code for it in models.calls}, max(models.most[it] for it in names) <= limit) == ({""}, True)


@pytest.mark.parametrize(("mean_s", "p99_s"), [(0.3, 0.9), (1, 1.8)])
def test_spilling_between_two_busy_regions_does_not_use_up_their_slots(models, mean_s, p99_s):
    models.place("r-us", "r-eu", streams=4)
    for seed, at in enumerate(("r-us", "r-eu")):
        poisson(models, at, 0.8 * 4 / mean_s, mean_s, 30, seed)
    models.world.run(30.1)
    models.finish()
    waits = sorted(it.waited_s for it in models.calls)
    assert waits[len(waits) * 99 // 100] < p99_s


def test_an_overloaded_region_gets_its_turn_at_a_busy_one(models):
    _, far = models.place("r-us", "r-eu", streams=2)
    poisson(models, "r-us", 4, 1, 15, seed=1), poisson(models, "r-eu", 2.2, 1, 15, seed=2)
    models.world.run(15)
    assert sum(it.at == "r-us" and it.instance == far and it.answered_ns > 0 for it in models.calls) >= 5


def test_a_stream_that_lasts_passes_the_probe_of_an_ejected_instance(models):
    models.place("r-us")
    for _ in range(3):
        call = proxied(models, "r-us")
        models.world.command("r-us", lambda core, it=call: core.proxies.end(it.request.id, "refused", "", None, 0))
    models.world.run(2)
    models.ask("r-us", 100, 11)
    assert [it.state for it in models.breakers()] == ["open", "half_open", "recovering"]


def test_the_last_instance_to_end_a_stream_does_not_get_a_whole_burst(models):
    slow, *_ = models.place("r-us", "r-us", *["r-eu"] * 6)
    models.slots = 4
    for _ in range(8):
        it = models.ask("r-us", 0.4)
        it.cost_s = 30 if it.call.outcome.key == slow else 0.4
        models.world.run(0.05)
    models.world.run(1)
    burst = [models.ask("r-us", 2, 0.02) for _ in range(24)]
    assert sum(it.instance == slow for it in burst) < len(burst) / 2
