"""Writes that wait for their turn at a client or node."""

from collections import defaultdict
from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint

from mpreg_client.flow_control.outgoing_writes import OutgoingWrites

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("seed", range(10))
async def test_each_write_that_is_not_cancelled_is_sent_in_the_order_of_its_key(seed):
    rng, outgoing, scopes, sent = Random(seed), OutgoingWrites("me"), [], defaultdict(list)

    async def pause(turns_max):
        for _ in range(rng.randrange(turns_max)):
            await checkpoint()

    async def put():
        number, key = len(scopes), rng.randrange(4)

        async def write(left_s):
            sent[key].append(number)
            await pause(20)

        with anyio.CancelScope() as scope:
            scopes.append(scope)
            await outgoing.send(rng.randrange(2), key, "x" * rng.choice((1, 50_000, 200_000)), 10, write)

    async with anyio.create_task_group() as tasks:
        for _ in range(60):
            tasks.start_soon(put)
            await pause(3)
            if scopes and rng.random() < 0.3:
                rng.choice(scopes[-8:]).cancel()
    assert all(numbers == sorted(numbers) for numbers in sent.values())
    wanted = {number for number, scope in enumerate(scopes) if not scope.cancel_called}
    assert wanted <= {number for numbers in sent.values() for number in numbers}
