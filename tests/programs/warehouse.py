# warehouse.py
import anyio

from mpreg_core import Request
from mpreg_node import Node, load_config


async def stock(request: Request) -> dict[str, int]:
    return {request.payload["item"]: 3}


async def main(config: str) -> None:
    async with Node(load_config(config)) as node:
        await node.serve("warehouse.stock", stock)
        reply = await node.request("warehouse.stock", {"item": "tea"}, timeout=2.0)
        print(reply.payload["tea"], reply.served_by)


if __name__ == "__main__":
    anyio.run(main, "warehouse.yaml")
