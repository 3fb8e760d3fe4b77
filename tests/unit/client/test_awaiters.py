"""The self-test says if asyncio or anyio no longer show who awaits a task."""

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.runtime import awaiters

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def _untested(monkeypatch):
    monkeypatch.setattr(awaiters, "_tested", set())


async def test_the_installed_versions_pass(caplog):
    async with anyio.create_task_group() as tasks:
        awaiters.self_test(tasks)
    assert caplog.messages == []


@pytest.mark.parametrize("found", [(), None], ids=["nothing", "another shape"])
async def test_a_change_is_reported_once(found, monkeypatch, caplog):
    monkeypatch.setattr(awaiters, "_awaiters", lambda task: found)
    async with anyio.create_task_group() as tasks:
        awaiters.self_test(tasks)
        awaiters.self_test(tasks)
    (warning,) = (it for it in caplog.messages if "anyio.create_task_group" in it)
    assert "do not inherit the handler's deadline: give them `timeout=request.left_s`" in warning


async def test_a_node_and_a_client_run_it_at_their_start(node, monkeypatch, caplog):
    monkeypatch.setattr(awaiters, "_awaiters", lambda task: ())
    async with (hub := node("hub", "global", "us")):
        await until(lambda: caplog.text.count("anyio.create_task_group") == 1)
        awaiters._tested.clear()
        async with Client(port_of(hub)):
            await until(lambda: caplog.text.count("anyio.create_task_group") == 2)
