"""How long a client without a hub waits before it looks for one again, and when it gives up."""

from types import SimpleNamespace

import anyio
import anyio.lowlevel
import pytest

from mpreg_client.connection import hub_connection
from mpreg_client.connection.hub_connection import HubConnection
from mpreg_client.connection.hub_selection import HubSelector
from mpreg_client.connection.link import MAYBE_TLS, BrokenLinkError, Link
from mpreg_core.errors import ForbiddenError

pytestmark = pytest.mark.anyio


async def test_a_client_looks_for_a_hub_ever_more_seldom_and_soon_again_after_it_had_one(monkeypatch):
    waits, found = [], iter([None] * 7 + ["a hub"] + [None] * 2)

    async def sleep(seconds):
        waits.append(seconds)

    async def use(self, link):
        link.left.set()

    async with anyio.create_task_group() as tasks:

        async def nearest(timeout_s):
            hub = next(found, "the end")
            if hub == "the end":
                tasks.cancel_scope.cancel()
            await anyio.lowlevel.checkpoint()
            return hub and SimpleNamespace(left=anyio.Event())

        monkeypatch.setattr(hub_connection.anyio, "sleep", sleep)
        monkeypatch.setattr(hub_connection, "random", SimpleNamespace(uniform=lambda least, most: most))
        monkeypatch.setattr(HubConnection, "_use", use)
        finder = SimpleNamespace(nearest=nearest, refused_for_good=False)
        tasks.start_soon(HubConnection(finder, 1.0, None, None).run)
    assert waits == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 0.1, 0.2]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("other", [BrokenLinkError("it restarts"), ForbiddenError("of another federation")])
async def test_a_client_gives_up_at_once_only_if_all_hubs_refuse_it_for_good(monkeypatch, other):
    async def connect(host, port, *more):
        raise ForbiddenError("of another federation") if host == "first" else other

    monkeypatch.setattr(Link, "open", connect)
    finder = HubSelector(["first:1", "second:1"], "me", "", lambda: "", None)
    assert await finder.nearest(5) is None
    assert finder.refused_for_good is isinstance(other, ForbiddenError)


@pytest.mark.slow
async def test_a_silent_hub_does_not_keep_a_client_from_one_that_has_restarted(monkeypatch):
    tries = []

    async def connect(host, port, *more):
        tries.append(host)
        if host == "silent":
            await anyio.sleep_forever()
        if tries.count(host) < 3:
            raise BrokenLinkError("connection refused")
        return host

    monkeypatch.setattr(Link, "open", connect)
    assert await HubSelector(["silent:1", "restarting:1"], "me", "", lambda: "", None).nearest(2) == "restarting"
    assert tries.count("silent") == 1


async def test_a_client_that_has_just_lost_its_hub_blames_neither_tls_nor_a_long_wait(monkeypatch):
    async def connect(*hub):
        raise BrokenLinkError("connection reset by peer" + MAYBE_TLS)

    monkeypatch.setattr(Link, "open", connect)
    finder = HubSelector(["hub:1"], "me", "", lambda: "", None)
    assert await finder.nearest(5) is None
    assert str(finder.why()) == "hub:1: no hub answers: connection reset by peer"
    assert str(finder.why(5)).startswith("hub:1: no hub answers in 5 s: connection reset by peer; if it speaks TLS")
