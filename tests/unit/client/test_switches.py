"""`MPREG_COMPAT` gives a program the behaviour of 0.3.0."""

from functools import partial
from pathlib import Path
from typing import get_args

import anyio
import pytest
from real_nodes import port_of
from switches import switched

from mpreg_client import Client, RequestTimeoutError
from mpreg_client.compat.switches import Switch, parse
from mpreg_client.runtime.nesting import RunningCall
from mpreg_client.sync.generators import interruptible, unless_caller_left
from mpreg_core import ConfigError


async def tenant(request):
    yield request.headers.get("tenant")
    await anyio.sleep_forever()


def test_names_are_split_and_an_unknown_one_is_refused():
    assert parse("idle-streams, masked-secrets,") == {"idle-streams", "masked-secrets"}
    with pytest.raises(ConfigError, match=r"MPREG_COMPAT.*got 'idle-stream'.*idle-streams"):
        parse("idle-stream")


def test_each_switch_is_documented():
    page = (Path(__file__).parents[3] / "docs/reference/compatibility.md").read_text()
    assert [it for it in get_args(Switch) if f"`MPREG_COMPAT={it}`" not in page] == []


@pytest.mark.anyio
async def test_strict_deadlines_refuse_a_late_request():
    assert RunningCall(0.0).timeout_for(5) == 5
    with switched("strict-deadlines"), pytest.raises(RequestTimeoutError):
        RunningCall(0.0).timeout_for(5)


@pytest.mark.anyio
async def test_an_uninterrupted_step_finishes_its_wait():
    async def step():
        scope.cancel()
        with anyio.CancelScope(shield=True):  # as a thread is
            await unless_caller_left(partial(anyio.sleep, 0.005))

    with switched("uninterrupted-steps"), anyio.CancelScope() as scope:
        await interruptible(step)
    assert not scope.cancelled_caught


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize(("names", "code"), [("", RequestTimeoutError.code), ("idle-streams", "")])
async def test_an_idle_stream_is_reset_without_an_error(node, names, code):
    async with node("hub", "global", "us") as hub:
        await hub.serve("tenant", tenant)
        async with hub.stream("tenant", None, timeout=0.3) as items:
            await anext(items)
            call = items._source
            with switched(names), pytest.raises(RequestTimeoutError):
                await anext(items)
        await call.wait_closed()
        assert call.channel.reset.code == code


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize(("names", "seen"), [("", None), ("polled-streams", "acme")])
async def test_a_polled_stream_passes_the_request_of_a_subclass(node, names, seen):
    class Tenant(Client):
        async def request(self, *arguments, headers=None, **options):
            return await super().request(*arguments, headers={**(headers or {}), "tenant": "acme"}, **options)

    async with (started := node("hub", "global", "us")) as hub, Tenant(port_of(started)) as client:
        await hub.serve("tenant", tenant)
        with switched(names):
            async with client.stream("tenant", None) as items:
                assert await anext(items) == seen
