"""A hub in a process of its own, for measurements."""

import os

CONFIG = """
node: {id: bench, region: here, hub_tier: global, storage: memory}
network:
  {listen_host: 127.0.0.1, listen_port: 0, gossip_port: 0, membership_port: 0, consensus_port: 0, routing_port: 0}
monitoring: {metrics_port: 0}
"""


def resident_mb(pid):
    with open(f"/proc/{pid}/statm") as pages:
        return int(pages.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6
