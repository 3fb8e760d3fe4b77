"""A hub remembers the failed members of its pool across a restart."""

import pytest

from mpreg_core import ns


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum"])
def test_a_failure_ages_at_a_hub_that_restarts_with_its_clock_behind(federation):
    first, second, dead = federation.hubs
    dead.kill()
    federation.world.run(20)
    first.kill()
    second.kill()
    first.machine.clock_error_ns = -ns(3_600)
    first.start()
    federation.world.run(20)
    assert first.stack().table.gone_ns(first.process.monotonic_ns(), dead.name) > ns(10)
