# limits.py
import anyio

from mpreg_client import Client, ConflictError


async def apply_limits(client: Client) -> None:
    async for limit in client.state.watch("limits/orders", int, default=100):
        print(f"at most {limit} orders")
        if limit >= 300:
            break


async def raise_limit(client: Client, by: int) -> None:
    while True:
        now = await client.state.get("limits/orders", int)
        try:
            value = now.value + by
            await client.state.put("limits/orders", value, if_version=now.version)
            return
        except ConflictError:
            pass  # another writer won: retry


async def main(*hubs: str) -> None:
    async with Client(*hubs) as client, anyio.create_task_group() as tasks:
        await client.state.put("limits/orders", 200)
        tasks.start_soon(apply_limits, client)
        await raise_limit(client, by=100)


if __name__ == "__main__":
    anyio.run(main, "hub-1:8084", "hub-2:8084")
