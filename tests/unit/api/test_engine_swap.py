"""A pool changes to an engine that asks something outside only if all members reach it."""

import pytest
from etcd_servers import etcd  # noqa: F401
from real_nodes import until

from mpreg_core import UnavailableError

pytestmark = pytest.mark.anyio

NOBODY = "http://127.0.0.1:1"


@pytest.mark.slow
async def test_without_its_etcd_a_pool_keeps_its_engine(node):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        for how in ({}, {"dry_run": True}):
            with pytest.raises(UnavailableError, match=r"not all members .* g: etcd at .* r: etcd at .*: it cannot be"):
                await g.feature("swap").swap("global", "consensus", "etcd", {"endpoints": [NOBODY]}, **how)
        decision = await g.propose("a", 1)
        assert decision.status == "committed"


async def test_with_its_etcd_a_pool_has_the_new_engine(node, etcd):  # noqa: F811
    async with node("g", "global", "world") as g:
        await g.propose("a", 1)
        await g.feature("swap").swap("global", "consensus", "etcd", {"endpoints": list(etcd.endpoints)})
        assert (await g.state.get("a", consistency="linearizable")).value == 1
        decision = await g.propose("a", 2)
        assert decision.status == "committed"
