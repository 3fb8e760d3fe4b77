"""How much processor time a test needs until its `mpreg_client` is ready."""

import time

import pytest

GOAL_S = 0.6


@pytest.fixture
def began():
    return time.process_time()


@pytest.mark.bench
async def test_the_client_fixture_starts_within_5x_its_goal(anyio_backend_name, began, mpreg_client, figure):
    figure(f"mpreg_client on {anyio_backend_name}", "s of processor time", GOAL_S, [time.process_time() - began])
