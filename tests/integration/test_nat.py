"""A machine behind NAT serves requests as a client, as `docs/networking.md` describes."""

import socket
import sys

import pytest
from gameday.deployment import LAYOUTS, REGIONS, Deployment
from namespaces import inside
from network_hosts import ip, regions_of
from slow_switch import Way

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(180)]

PRIVATE = "192.168.7.2"
NAT = """table ip nat {{
    chain outgoing {{ type nat hook postrouting priority 100; oif eth0 snat to {public} random; }}
}}"""


def hide(hosts, name):
    """Give a host's programs a private address, which is translated with random ports."""
    steps = f"address add {PRIVATE}/32 dev eth0\nroute replace 10.87.0.0/24 dev eth0 src {PRIVATE}"
    assert ip("-n", hosts.of[name], "-batch", "-", lines=steps) == ""
    hosts.nft(name, NAT.format(public=hosts.address(name)))
    hosts.admit_only_replies(name)


def test_a_command_behind_nat_serves_another_region_and_fails_over(tools, tmp_path):
    regions = {region: [f"{region}-global"] for region in REGIONS} | {"home": ["laptop"]}
    with regions_of(regions, Way(delay_ms=20, mbit=10), firewalls=True) as hosts:
        hide(hosts, "laptop")
        with inside(hosts.of["eu-global"]), pytest.raises(TimeoutError):
            socket.create_connection((hosts.address("laptop"), 8084), timeout=0.3)
        deployment = Deployment(tools, tmp_path, hosts, LAYOUTS["three"], {})
        for node in deployment.nodes.values():
            node.start()
        deployment.until_ready()
        words = "serve double --hub eu-global:8084 --hub us-global:8084 --ca-file ca/ca.pem --"
        command = sys.executable, "-c", "print(2 * int(input()))"
        deployment.run("laptop", "serve", "-m", "mpreg_cli", *words.split(), *command)

        def served_at():
            status, reply = deployment.nodes["ap-global"].ask(
                "POST", "/api/requests", {"service": "double", "payload": 21}
            )
            return status == 200 and reply["payload"] == 42 and reply["path"][-1]

        tools.until(served_at, 60, (tmp_path / "serve.err").read_text)
        first = served_at()
        deployment.nodes[first].kill()
        tools.until(lambda: served_at() not in (False, first), 60, "it serves at its other hub")
