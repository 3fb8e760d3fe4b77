"""The Kubernetes and Compose files of `contrib/deploy`, run as processes in network namespaces. Names resolve late."""

import json

import pytest
import shipped
from network_hosts import ApiInside, ip, network_of

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(240)]

WITHIN_S = 60


class Deployment:
    """Containers, each with a host of its own."""

    def __init__(self, tools, hosts):
        self._tools, self._hosts, self._token = tools, hosts, ""
        self.nodes = {}
        self.addresses = {name: hosts.address(name) for name in hosts.of}
        for namespace in hosts.of.values():  # an unknown name fails immediately
            (hosts.files / namespace / "resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
            (hosts.files / namespace / "host.conf").write_text("multi on\n")

    def resolve(self, host, records):
        """Set the names that resolve on a host: container -> its names."""
        lines = [f"{self.addresses[name]} {each}\n" for name, names in records.items() for each in names]
        (self._hosts.files / self._hosts.of[host] / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def start(self, node):
        self._token = self._token or shipped.token_for(node, "admin")
        namespace = self._hosts.of[node.id]
        api = ApiInside(namespace, token=self._token)
        self.nodes[node.id] = shipped.start(self._tools, node, namespace=namespace, api=api)

    def kill_and_renumber(self):
        """Kill all containers, and give each host another address."""
        for number, (name, node) in enumerate(self.nodes.items(), 101):
            node.kill()
            namespace, self.addresses[name] = self._hosts.of[name], f"10.87.0.{number}"
            assert ip("-n", namespace, "address", "flush", "dev", "eth0") == ""
            assert ip("-n", namespace, "address", "add", f"{self.addresses[name]}/24", "dev", "eth0") == ""

    def until(self, condition, what):
        self._tools.until(condition, WITHIN_S, what)

    def until_all(self, path):
        for name, node in self.nodes.items():
            self.until(lambda node=node: node.answers(path), f"{name} responds to {path}")

    def until_one_federation(self, writer):
        """All are ready, and a key that one commits reaches all."""
        self.until_all("/readyz")
        put = "PUT", "/api/state/k?consistency=linearizable", {"value": writer}
        self.until(lambda: self.nodes[writer].ask(*put)[0] == 200, "a linearizable write succeeds")
        for name, node in self.nodes.items():
            self.until(lambda node=node: node.ask("GET", "/api/state/k")[1].get("value") == writer, f"{name} has it")


@pytest.mark.parametrize("global_hubs", [3, 2])
def test_the_pods_form_one_federation(tools, tmp_path, global_hubs):
    all_pods = shipped.pods_with(tmp_path, global_hubs)
    tops = [pod.name for pod in all_pods if pod.name.startswith("global-")]
    assert len(tops) == global_hubs
    with network_of([pod.name for pod in all_pods]) as hosts:
        deployment = Deployment(tools, hosts)
        for pod in all_pods:
            deployment.resolve(pod.name, {pod.name: [pod.name, *pod.names]})  # at first, each finds only itself
            deployment.start(shipped.scheduled(tmp_path, pod, deployment.addresses[pod.name]))
        deployment.until_all("/livez")
        for top in (deployment.nodes[name] for name in tops):
            assert f"1 of the {global_hubs} global hubs" in json.dumps(top.ask("GET", "/health")[1])
            assert "has no stored revocations" in top.ask("GET", "/api/consensus/status")[1]["error"]["message"]

        for pod in all_pods:
            deployment.resolve(pod.name, {each.name: each.names for each in all_pods})
        deployment.until_one_federation("local-hub-1")
        for top in (deployment.nodes[name] for name in tops):
            deployment.until(
                lambda top=top: set(tops) <= set(top.get("/api/consensus/status")["pools"][0]["voters"]),
                f"all global hubs vote at {top.id}",
            )

        if global_hubs == 3:  # all pods are rescheduled, with their volumes
            deployment.kill_and_renumber()
            for pod in all_pods:
                deployment.start(shipped.scheduled(tmp_path, pod, deployment.addresses[pod.name]))
            deployment.until_all("/livez")  # their names still have the old addresses
            for pod in all_pods:
                deployment.resolve(pod.name, {each.name: each.names for each in all_pods})
            deployment.until_one_federation("local-hub-0")
        tools.close()


def test_the_containers_form_one_federation(tools, tmp_path):
    services = {node.id: node for node in shipped.containers(tmp_path)}
    with network_of(list(services)) as hosts:
        deployment = Deployment(tools, hosts)
        for name, service in services.items():
            deployment.resolve(name, {name: service.names})
            deployment.start(service)
        deployment.until_all("/livez")
        assert not deployment.nodes["regional-hub"].answers("/readyz")

        for name in services:
            deployment.resolve(name, {each: [each] for each in services})
        deployment.until_one_federation("local-hub-2")
        tools.close()
