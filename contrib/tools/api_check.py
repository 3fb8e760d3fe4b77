"""Schemathesis against a node that runs: `tox -e api`. Options go to `schemathesis run`, such as `--seed 7`.

It reads the node's own OpenAPI document, and sends what the document allows and what it forbids. No answer may be a
5xx, and none may differ from the document. `schemathesis.toml` has the exceptions. The node is a local hub below a
regional and a global one.
"""

import json
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio

from mpreg_core import Request
from mpreg_node import Node, load_config

TIERS = ("global", "regional", "local")

CHECKS = Path(__file__).with_name("schemathesis.toml")
SECONDS = 60


async def echo(request: Request) -> object:
    """A service that always answers."""
    return request.payload


def hub(host: str, folder: str, tier: str, above: Node | None) -> Node:
    """A hub that is named after its tier, and keeps its data in a folder."""
    ports: dict[str, object] = {f"{plane}_port": 0 for plane in ("gossip", "membership", "consensus", "routing")}
    own = {"id": tier, "region": "eu", "hub_tier": tier, "data_dir": f"{folder}/{tier}"}
    peers = {}
    if above is not None:
        own["parent_hub"] = TIERS[TIERS.index(tier) - 1]
        bound = {f"{plane}_port": endpoint.port for plane, endpoint in above.endpoints.items()}
        peers[own["parent_hub"]] = {"host": host, **bound}
    config = {
        "node": own,
        "network": {"listen_host": host, "listen_port": 0, **ports},
        "monitoring": {"metrics_port": 0},
        "federation": {"peers": peers},
    }
    file = Path(folder) / f"{tier}.json"
    file.write_text(json.dumps(config), encoding="utf-8")
    return Node(load_config(str(file)), services=tier == "local")


async def main(host: str, options: list[str]) -> int:
    """The exit status of schemathesis."""
    with TemporaryDirectory() as folder:
        async with AsyncExitStack() as running:
            above = None
            for tier in TIERS:
                above = hub(host, folder, tier, above)
                node = await running.enter_async_context(above)
            assert above is not None
            await node.serve("echo", echo)
            while not node.ready():
                await anyio.sleep(0.1)
            document = f"http://{above.served['http']}/openapi.json"
            command = ["schemathesis", "--config-file", str(CHECKS), "run", document, f"--max-time={SECONDS}", *options]
            ended = await anyio.run_process(command, check=False, stdout=None, stderr=None)
            return ended.returncode


if __name__ == "__main__":
    sys.exit(anyio.run(main, "127.0.0.1", sys.argv[1:]))
