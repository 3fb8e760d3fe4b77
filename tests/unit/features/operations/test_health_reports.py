"""What a real node finds out about itself is known at the others, with what follows and what to do."""

import shutil
from base64 import b64encode
from types import SimpleNamespace

import pytest
from certificates import files
from real_nodes import until

from mpreg_core.api.identity import node_uri
from mpreg_core.units import NS_PER_S
from mpreg_node.features.operations.finding import Finding
from mpreg_node.kernel.pool_stack import PoolStack

__all__ = ["files"]

pytestmark = pytest.mark.anyio

GB = 10**9


def kinds(api):
    return {each.kind: each for each in api.findings()}


@pytest.mark.slow
async def test_a_disk_that_is_nearly_full_a_closed_port_and_a_wrong_clock_are_known_elsewhere(node, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: SimpleNamespace(total=100 * GB, free=GB // 2))
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top, durable=True) as r:
        seen = [Finding(kind, "r", f"a {kind}", 1_000) for kind in ("closed_port", "wrong_clock")]
        monkeypatch.setattr(r._core.plugin_features["operations"].checkups, "found", lambda: seen)
        await until(lambda: {"storage", "closed_port", "wrong_clock"} <= kinds(g).keys())
        found = kinds(g)
        assert found["storage"].what == "r: the disk of node.data_dir is nearly full: 477 MiB are left"
        assert found["closed_port"].do.startswith("Open the port")
        assert found["wrong_clock"].do.startswith("Synchronize the clock")


@pytest.mark.slow
async def test_if_two_nodes_have_different_keys_both_say_so_until_they_have_the_same(node, monkeypatch):
    one, other = ({"gossip_keys": [b64encode(bytes([each] * 32)).decode()]} for each in (1, 2))
    monkeypatch.setattr("mpreg_node.features.operations.refusals.OVER_NS", NS_PER_S)
    async with (top := node("g", "global", "world", security=one)) as g:
        async with node("r", "regional", "us", above=top, security=other) as r:
            await until(lambda: "different_keys" in kinds(g).keys() & kinds(r).keys())
            found = kinds(r)["different_keys"]
            assert found.what == "r has no connection with 127.0.0.1: another authority or key signed its certificate"
            assert "mpreg keys list" in found.do
            assert "it refuses our certificate" in kinds(g)["different_keys"].what
        async with node("r", "regional", "us", above=top, security=one):
            await until(lambda: "different_keys" not in kinds(g))


@pytest.mark.slow
async def test_a_pool_that_etcd_does_not_decide_for_is_critical_and_told_once(node, monkeypatch):
    monkeypatch.setattr(PoolStack, "trouble", lambda stack: "etcd is away" if stack.pool == "global" else None)
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        told = [("critical", "global")]

        def about_etcd(api):
            return [(view.severity, view.where) for view in api.findings() if "etcd is away" in view.what]

        await until(lambda: about_etcd(g) == about_etcd(r) == told)


@pytest.mark.slow
async def test_if_one_member_alone_does_not_reach_etcd_its_pool_is_no_critical_finding(node, monkeypatch):
    lonely = "r"
    monkeypatch.setattr(PoolStack, "trouble", lambda stack: "etcd is away" if stack.state.id == lonely else None)
    async with (
        (top := node("g", "global", "world")) as g,
        node("h", "regional", "eu", above=top) as h,
        node("r", "regional", "us", above=top) as r,
    ):
        await until(lambda: all("undecided" in kinds(each) for each in (g, h, r)))
        for each in (g, h, r):
            (found,) = [view for view in each.findings() if view.where == "global"]
            assert (found.severity, found.what) == ("warning", "pool global cannot commit at r: etcd is away")


@pytest.mark.slow
async def test_a_certificate_that_ends_soon_is_known_elsewhere(node, files):
    cert, key = files.named("r-short", node_uri("mpreg", "r"), 90, age_days=85)
    short = files.security("r", cert_file=cert, key_file=key)
    async with (
        (top := node("g", "global", "world", security=files.security("g"))) as g,
        node("r", "regional", "us", above=top, security=short),
    ):
        await until(lambda: "certificates" in kinds(g))
        found = kinds(g)["certificates"]
        assert found.what == "r: this node's certificate expires in 5.0 days: renew it"
        assert found.do.startswith("Write a new certificate over the old file")


@pytest.mark.slow
async def test_members_with_different_strategies_are_known_elsewhere(node, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.probes.strategies.FOLLOWS_NS", 0)
    async with (
        (top := node("g", "global", "world")) as g,
        (middle := node("r", "regional", "us", above=top)),
        node("l", "local", "us", above=middle, membership={"strategy": "phi"}),
    ):
        await until(lambda: "mixed_strategies" in kinds(g))
        found = kinds(g)["mixed_strategies"]
        words = ("l runs phi/1-1, r swim/1-1", "r runs swim/1-1, l phi/1-1")
        assert found.what in [f"pool regional:us: {each}" for each in words]
        assert (found.where, "membership_protocol" in kinds(g)) == ("regional:us", False)


async def test_a_node_without_a_hub_says_so(node):
    async with node("c", "cluster", "us") as c:
        await until(lambda: "hub" in kinds(c))
        assert kinds(c)["hub"].where == "c"
