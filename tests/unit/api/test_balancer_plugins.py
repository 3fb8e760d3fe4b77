"""Balancers of plugins in running nodes: requests obey them, and are served if they fail."""

import re
import sys
import threading
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest
import trial_balancers
from msgspec import structs
from real_nodes import until

from mpreg_core import ConflictError, InvalidInputError
from mpreg_node.config.load import read_config
from mpreg_node.plugins.discovery import load_plugins
from mpreg_recorder.recording import read
from mpreg_recorder.replay import Replay

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

ROOT = Path(__file__).resolve().parents[3]
OPTIONS = {"costs": {"us": 3, "eu": 1}, "target_ms": 60_000}
CHEAPEST = {"strategy": "cheapest", **OPTIONS}


@pytest.fixture
def plugins(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "contrib/mpreg-balancer-cheapest")
    extra = [("last", trial_balancers), ("cheapest", import_module("mpreg_balancer_cheapest.plugin"))]
    yield load_plugins(extra=extra, block=["mpreg-balancer-cheapest"])
    for name in [it for it in sys.modules if it.startswith("mpreg_balancer_cheapest")]:
        del sys.modules[name]  # recordings of later tests would list it


async def echo(request):
    return request.payload


def knows_of_eu(hub):
    """`serve` returns before other hubs have learnt of the service."""
    return "eu" in hub._driver.core.requests.locator.regions("pay")


@asynccontextmanager
async def two_regions(node, **sections):
    """Yield the hub of `us`. Both regions serve `pay`."""
    async with (
        (top := node("g", "global", "world", **sections)),
        node("us", "regional", "us", above=top, **sections) as us,
        node("eu", "regional", "eu", above=top, **sections) as eu,
    ):
        await until(lambda: us.ready() and eu.ready())
        await eu.serve("pay", echo)
        await until(lambda: knows_of_eu(us))
        await us.request("pay", 0)
        await us.serve("pay", echo)
        yield us


async def served(caller):
    return Counter([(await caller.request("pay", number)).served_by for number in range(40)])


def has_watchdog():
    return any(it.name == "mpreg-balancer-watchdog" for it in threading.enumerate())


async def test_all_requests_go_to_the_cheap_region(node):
    async with two_regions(node, balancer=CHEAPEST) as us:
        assert await served(us) == {"eu": 40}
        assert all("balancer" not in pool.strategies for pool in us.status().pools)
    assert not has_watchdog()


@pytest.mark.parametrize("dear_at", ["us-hub", "us-node"])
async def test_callers_of_every_tier_reach_the_cheap_region(node, dear_at):
    runners, nodes = {}, {}
    places = [("g", "global", "world", None)]
    for it in ("us", "eu"):
        places += [
            (it, "regional", it, "g"),
            (f"{it}-hub", "local", it, it),
            (f"{it}-node", "cluster", it, f"{it}-hub"),
        ]
    async with AsyncExitStack() as stack:
        for name, tier, region, parent in places:
            runners[name] = node(name, tier, region, above=runners.get(parent), balancer=CHEAPEST)
            nodes[name] = await stack.enter_async_context(runners[name])
        await until(lambda: all(it.ready() for it in nodes.values()))
        await nodes["eu-node"].serve("pay", echo)
        await until(lambda: knows_of_eu(nodes["g"]) and knows_of_eu(nodes["us"]))
        await nodes["us-node"].request("pay", 0)
        await nodes[dear_at].serve("pay", echo)
        for name, caller in nodes.items():
            if not name == dear_at == "us-node":  # a leaf prefers its own instances, as the manual says
                assert await served(caller) == {"eu-node": 40}, name


async def test_a_policy_moves_the_requests_and_its_removal_brings_them_back(node):
    async with two_regions(node) as us:
        assert (await served(us), has_watchdog()) == ({"us": 40}, False)
        await us.state.put("mpreg.policy/pay", {"balancer": CHEAPEST}, scope="federation")
        assert (await served(us), has_watchdog()) == ({"eu": 40}, True)
        await us.state.delete("mpreg.policy/pay", scope="federation")
        assert await served(us) == {"us": 40}
        await until(lambda: not has_watchdog())


async def test_a_swap_moves_the_requests(node):
    async with two_regions(node) as us:
        swaps = us.feature("swap")
        with pytest.raises(InvalidInputError, match="without --shadow"):
            await swaps.swap("global", "balancer", "cheapest", shadow=5)
        with pytest.raises(ConflictError, match="no model"):
            await swaps.swap("global", "balancer", "last", {"fault": "create"})
        assert await served(us) == {"us": 40}
        assert (await swaps.swap("global", "balancer", "cheapest", OPTIONS)).done
        rows = {it.pool: (it.strategy, it.configured) for it in swaps.all() if it.family == "balancer"}
        assert rows == {"regional:us": ("nearest", "nearest"), "global": ("cheapest", "nearest")}
        assert await served(us) == {"eu": 40}


@pytest.mark.parametrize(
    ("fault", "why"), [("raise", "KeyError"), ("hold", "held requests"), ("sleep", "blocked"), ("loop", "blocked")]
)
async def test_a_failure_costs_no_request_and_is_reported_and_replayed(node, monkeypatch, caplog, fault, why):
    monkeypatch.setattr("mpreg_recorder.allowlist.trusted", {"trial_balancers"})
    async with (runner := node("g", "global", "us")) as g:

        def reload(**balancer):
            chosen = read_config(data={"balancer": balancer}, env={})[0].balancer
            runner.change(structs.replace(runner._config, balancer=chosen))

        def found():
            return [it for it in g.findings() if it.kind == "balancer_failed"]

        await g.serve("pay", echo)
        reload(strategy="last", fault=fault)
        assert (await g.request("pay", 1, timeout=15)).payload == 1
        await until(found)
        assert why in found()[0].what
        assert "mpreg plugins check" in found()[0].do
        assert re.search(f"balancer last: service pay: .*{why}", caplog.text)
        recording = read([line async for line in g.feature("recorder").recording()])
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        assert replay.differs_ns is None
        assert why in replay.core.balancers.problems()[0].what
        reload(strategy="last")
        await until(lambda: not found())


def test_the_balancer_of_the_manual_works(tmp_path, monkeypatch, mpreg_conformance):
    plugin, counting, test = re.findall(r"```python\n(.*?)```", (ROOT / "docs/balancers.md").read_text(), re.DOTALL)
    (tmp_path / "shortest.py").write_text(plugin)
    monkeypatch.syspath_prepend(tmp_path)
    module = import_module("shortest")
    exec(test, {})
    mpreg_conformance(module.SPEC)
    exec(counting, names := dict(vars(module)))
    mpreg_conformance(replace(module.SPEC, create=names["Counting"], observes_calls=True))
