"""`mpreg_client`: what tests of programs rely on."""

import pytest
import sniffio

from mpreg_client import Client
from mpreg_client.sync import Client as BlockingClient


@pytest.fixture
def configured(monkeypatch):
    """The settings of a node that the person who runs the tests may have in the environment."""
    monkeypatch.setenv("MPREG_CONFIG_PATH", "/nowhere/mpreg.yaml")
    monkeypatch.setenv("MPREG_NODE_ID", "production")


@pytest.mark.slow
async def test_the_environment_does_not_change_the_hub(configured, mpreg_client):
    assert mpreg_client.hub == "hub"


@pytest.mark.slow
async def test_the_test_runs_where_the_backend_says(anyio_backend_name, mpreg_client):
    assert sniffio.current_async_library() == anyio_backend_name


@pytest.mark.slow
async def test_another_program_can_connect_itself(mpreg_hub, mpreg_client):
    await mpreg_client.state.put("limits/orders", 200)
    async with Client(mpreg_hub) as other:
        assert (await other.state.get("limits/orders")).value == 200


@pytest.mark.slow
async def test_locks_and_queues_work(mpreg_client):
    async with mpreg_client.lock("reports"):
        await mpreg_client.queue("mail").put("a letter")
    async for job in mpreg_client.queue("mail").work():
        assert job.payload == "a letter"
        break


@pytest.fixture
def slow_to_found(monkeypatch):
    """A usual hub waits for other members before its first decision: here for longer than the test."""
    monkeypatch.setattr("mpreg_consensus_quorum.bootstrap.QUERY_INTERVAL_NS", 60 * 10**9)


@pytest.mark.slow
async def test_the_first_lock_does_not_wait_for_other_hubs(slow_to_found, mpreg_client):
    async with mpreg_client.lock("reports", timeout=5) as lock:
        assert lock.token


@pytest.mark.slow
def test_a_test_that_is_not_async_may_block(mpreg_hub):
    with BlockingClient(mpreg_hub) as client:
        client.serve("double", lambda request: request.payload * 2)
        assert client.request("double", 21).payload == 42


@pytest.mark.slow
async def test_an_async_test_may_block_too(mpreg_hub):
    with BlockingClient(mpreg_hub) as client:
        assert client.request("mpreg.echo", 1).payload == 1


@pytest.mark.slow_except_first
def test_a_test_that_is_not_async_gets_no_async_client(mpreg_hub, request):
    with pytest.raises(pytest.fail.Exception, match="expected an `async` test; write `async def`, or use mpreg_hub"):
        request.getfixturevalue("mpreg_client")
