"""Hubs return with the voters of long ago, and the only hub that knows the present ones has restarted."""

from contextlib import suppress

import pytest

from mpreg_core import MpregError

pytestmark = [pytest.mark.slow, pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:5")])]


def stop(federation, *hubs):
    for hub in hubs:
        hub.stop()
        assert federation.wait(lambda hub=hub: not hub.is_alive, 10)
        federation.world.run(1)


def restart_and_write(federation, last, returning):
    async def write(node):
        while True:
            with suppress(MpregError):
                return await node.state.put("key", 2, consistency="linearizable")

    assert last.voters() == {last.name}
    stop(federation, last)
    for hub in (last, *returning):
        hub.start()
        federation.world.run(1)
    for hub in returning:
        federation.call(hub, write, within_s=20)


@pytest.mark.parametrize("returning", [1, 2])
def test_the_hubs_that_were_stopped_first_decide_again(federation, returning):
    *others, last = federation.hubs
    stop(federation, *others)
    restart_and_write(federation, last, others[:returning])


def test_two_hubs_that_were_removed_as_dead_do_not_wait_for_each_other(federation):
    *others, last = federation.hubs
    for hub in others[:2]:
        hub.kill()
    assert federation.wait(lambda: len(last.voters()) == 3, 100)
    stop(federation, *others[2:])
    restart_and_write(federation, last, others[:2])
