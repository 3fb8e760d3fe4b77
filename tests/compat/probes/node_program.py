"""A program of eea0af2 that runs a local hub. Input: its configuration file. Output: what the node reported."""

import json
import sys

import anyio

from mpreg_core import Cluster, Node, load_config


async def main(file):
    runner = Node(load_config(file))
    async with runner as node:
        await node.register_cluster(Cluster(id="shop", region="eu", services=("pay",)))
        load = (await node.heartbeat_cluster("shop", load=0.5)).load
        topology, registry = node.topology(), node.registry_status()
        await node.deregister_cluster("shop")
        return {
            "load": load,
            "topology": sorted(topology),
            "nodes": [each["id"] for each in topology["nodes"]],
            "registry": [registry["clusters"], registry["services"]],
            "left": len(node.clusters()),
            "departed": runner.departed,
        }


json.dump(anyio.run(main, json.load(sys.stdin)), sys.stdout)
