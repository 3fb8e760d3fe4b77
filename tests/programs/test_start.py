# test_start.py
import anyio
import billing

from mpreg_client import Client


async def test_the_program_serves(mpreg_hub: str, mpreg_client: Client) -> None:
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(billing.main, mpreg_hub)
        with anyio.fail_after(10):
            while not await mpreg_client.discover("billing.total"):  # no instance yet
                await anyio.sleep(0.01)
        reply = await mpreg_client.request("billing.total", {"items": [1, 2]})
        assert reply.payload == {"total": 3}
        tasks.cancel_scope.cancel()
