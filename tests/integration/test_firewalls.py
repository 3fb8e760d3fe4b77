"""The firewall rules in `contrib/deploy` open each port to those who need it, and to nobody else."""

import re
import selectors
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from namespaces import inside
from network_hosts import network_of

from mpreg_node.config.model import NodeConfig

DEPLOY = Path(__file__).resolve().parents[2] / "contrib" / "deploy"
NETWORK, MONITORING = NodeConfig().network, NodeConfig().monitoring

OF_NODES = {
    (protocol, port)
    for port in (NETWORK.gossip_port, NETWORK.membership_port, NETWORK.consensus_port)
    for protocol in ("TCP", "UDP")
} | {("TCP", NETWORK.routing_port)}
INTERNAL = {("TCP", port) for port in (NETWORK.listen_port, NETWORK.routing_port, MONITORING.metrics_port)}
"""What nodes reach, and what the internal network does."""


def test_the_policy_for_kubernetes_opens_the_ports_of_the_configuration():
    policy = yaml.safe_load((DEPLOY / "network-policy.yaml").read_text())
    assert (policy["apiVersion"], policy["kind"]) == ("networking.k8s.io/v1", "NetworkPolicy")
    assert policy["spec"]["policyTypes"] == ["Ingress"]
    nodes, internal = policy["spec"]["ingress"]
    assert {(each["protocol"], each["port"]) for each in nodes["ports"]} == OF_NODES
    assert {(each["protocol"], each["port"]) for each in internal["ports"]} == INTERNAL
    assert {"podSelector": policy["spec"]["podSelector"]} in nodes["from"], "the pods reach each other"


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.namespaces
def test_the_rules_for_nftables_let_each_host_reach_what_it_needs():
    with network_of(["hub", "node", "operator", "stranger"], firewalls=True) as hosts:
        text = (DEPLOY / "firewall.nft").read_text()
        for name, host in {"federation_nodes": "node", "internal_network": "operator"}.items():
            text, count = re.subn(rf"(set {name} {{[^}}]*elements = {{)[^}}]*", rf"\1 {hosts.address(host)} ", text)
            assert count == 1, name
        for _ in range(2):  # it may be loaded again
            hosts.nft("hub", text)
        expected = {"stranger": set(), "node": OF_NODES | {("UDP", NETWORK.routing_port)}, "operator": INTERNAL}
        for host, ports in expected.items():
            assert reached(hosts, host, ports | FREE) == ports | FREE, host


FREE = {("TCP", 7), ("UDP", 7)}
"""Ports that are none of a node's, so that the rules leave them alone."""


def reached(hosts, source, expected):
    """The ports at the hub that a host reaches, as soon as these are all `expected` ones or more."""
    ports = [*sorted({port for _, port in OF_NODES | INTERNAL}), *{port for _, port in FREE}]
    kinds = {"TCP": socket.SOCK_STREAM, "UDP": socket.SOCK_DGRAM}
    ways, found = [(protocol, port) for port in ports for protocol in kinds], set()
    with ExitStack() as stack, selectors.DefaultSelector() as selector:

        def made(host, protocol):
            with inside(hosts.of[host]):
                one = stack.enter_context(socket.socket(socket.AF_INET, kinds[protocol]))
            one.setblocking(False)
            return one

        for protocol, port in ways:
            server = made("hub", protocol)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind((hosts.address("hub"), port))
            if protocol == "TCP":
                server.listen()
            selector.register(server, selectors.EVENT_READ, (protocol, port))
        for protocol, port in ways:
            client = made(source, protocol)
            client.connect_ex((hosts.address("hub"), port))
            if protocol == "UDP":
                client.send(b"x")
        while not found >= expected:
            ready = selector.select(timeout=10)
            found |= {key.data for key, _ in ready}
            assert ready, f"{source} reaches {found}"
            for key, _ in ready:
                selector.unregister(key.fileobj)
    return found
