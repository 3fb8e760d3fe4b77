"""What a balancer sees of a trace, and what the replay shows of its choices."""

from random import Random
from types import SimpleNamespace

import pytest
from msgspec import Struct

from mpreg_core import BalancerSpec, Refusal, hookimpl, seconds
from mpreg_node import NodeConfig
from mpreg_node.assembly import parts_of
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve
from mpreg_testkit import installed_parts
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.replay import Replay
from mpreg_testkit.traces.report import figures
from mpreg_testkit.traces.setup import Columns, InstanceGroup, Setup

pytestmark = pytest.mark.slow

PROMPTS = Columns(prefixes="blocks", prefill="blocks")


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    pass


class Witness:
    """Refuses the caller `eve`, and notes the other calls."""

    def __init__(self):
        self.seen, self.prefixes, self.times = [], [], []

    def choose(self, now_ns, request, candidates):
        return Refusal("not here") if request.caller == "eve" else candidates[0]

    def rank(self, now_ns, request):
        return 0

    def on_start(self, now_ns, call):
        self.seen.append((call.request.caller, call.request.headers.get("x-plan"), dict(call.request.tags)))
        self.prefixes.append(call.request.affinity.prefixes)

    def on_first_item(self, now_ns, call, latency_ns):
        self.times.append(("first item", round(seconds(latency_ns), 2)))

    def on_end(self, now_ns, call, outcome):
        self.times.append((outcome, round(seconds(now_ns - call.started_ns), 2)))

    def parts(self):
        uses = {"observes_calls": True, "may_refuse": True, "uses_affinity": True}
        spec = BalancerSpec(name="witness", summary="Notes calls.", options=Options, create=lambda *_: self, **uses)
        plugin = SimpleNamespace(mpreg_balancers=hookimpl(lambda: [spec]))
        return parts_of(resolve(NodeConfig(), load_plugins(extra=[("witness", plugin)]), ["balancer=witness"]))


@pytest.mark.parametrize(("gateway", "first_item_s"), [(None, 1), (False, 3)])
def test_a_balancer_sees_each_request_and_its_first_item_and_can_refuse_it(gateway, first_item_s):
    plain, witness = Request(0, 3, 1, "main", prefixes=(0, 1)), Witness()
    requests = [
        plain._replace(caller="ann", headers=(("X-Plan", "gold"),), tags=(("zone", "a"),)),
        plain._replace(arrival_s=4, prefixes=(0, 2)),
        plain._replace(arrival_s=8, caller="eve"),
    ]
    setup = Setup(columns=PROMPTS, instances=(InstanceGroup(count=2, tags={"zone": "a"}),), gateway=gateway)
    assert [it.error for it in Replay(requests, setup, witness.parts()).play()] == ["", "", "forbidden"]
    assert witness.seen == [("ann", "gold", {"zone": "a"}), ("", None, {})]
    assert [one == other for one, other in zip(*witness.prefixes, strict=True)] == [True, False]
    assert witness.times == [("first item", first_item_s), ("ok", 3)] * 2


def test_the_replay_shows_the_gain_of_a_balancer_that_follows_prefixes():
    rng, requests = Random(1), []
    for row in range(200):
        first = 10 * rng.randrange(12)
        requests.append(Request(row / 4, 1.5, 1, "main", prefixes=tuple(range(first, first + 8)), prefill_s=0.9))
    setup = Setup(columns=PROMPTS, instances=(InstanceGroup(count=4, cache=32),))
    blind, aware = (
        figures(it, Replay(requests, setup, installed_parts(f"balancer={it}")).play()) for it in ("nearest", "prefix")
    )
    assert aware["cache_hit_share"] > 1.5 * blind["cache_hit_share"]
    assert aware["request_ms_p50"] < 0.5 * blind["request_ms_p50"]
