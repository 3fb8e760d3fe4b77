"""What programs and other nodes hear if a lock cannot be given or renewed now."""

import pytest

from mpreg_core import NotFoundError, UnavailableError
from mpreg_core.contracts.events import Decided
from mpreg_node.api.state.linearizable import StateCall
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.plugins.discovery import load_plugins

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]


@pytest.mark.slow
async def test_a_renewal_that_was_not_decided_is_to_be_asked_for_again(node, monkeypatch):
    undecided = DecisionMade(Decided("p", "k", b"", "g", "timeout", {}), applied=False)
    async with node("g", "global", "us", recorder={"minutes": 0}) as g:
        leases = g._core.plugin_features["locks"].leases
        monkeypatch.setattr(leases, "renew", lambda answer, *which: answer(undecided))
        with pytest.raises(UnavailableError, match="the renewal was not committed"):
            await g.keys.decided.act(StateCall("renew", "k", "federation", 1.0))


async def test_a_node_without_the_feature_says_what_to_install(node):
    async with node("g", "global", "us", plugins=load_plugins(block=["locks"])) as g:
        for act in (
            lambda: g.state.put("k", 1, if_absent=True, ttl=5),
            lambda: g.state.take("k", 1, ttl=5, wait=1),
            lambda: g.lock("k").__aenter__(),
        ):
            with pytest.raises(NotFoundError, match="unblock the plugin locks there"):
                await act()
        await g.state.put("k", 1, ttl=5, consistency="eventual")  # an eventual key ends all the same
        assert (await g.state.put("kept", 1, if_absent=True)).value == 1
