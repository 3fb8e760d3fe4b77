"""The head shows the services that a release took through Consul's API, and their nodes adopt them."""

import signal
import socket

import httpx2
import pytest
from applications import Application
from free_ports import free_ports
from release_hubs import HOST, Hub, until
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(600)]


def port_of(node):
    return node.config["plugins"]["options"]["consul"]["port"]


def start(node, installation):
    node.start(installation)
    node.wait()
    until(lambda: socket.create_connection((HOST, port_of(node))), "it serves Consul's API").close()


def call(node, method, path, body=None):
    url = f"http://{HOST}:{port_of(node)}/v1/{path}"
    response = httpx2.request(method, url, json=body, trust_env=False, verify=False, timeout=30)
    assert response.status_code == 200, response.text
    return response.json() if response.content else None


def shown(node):
    """Return the services and their checks, without what changes by itself."""
    parts = (it for entry in call(node, "GET", "health/service/web") for it in (entry["Service"], *entry["Checks"]))
    return [{key: it for key, it in part.items() if not key.endswith(("Index", "Output"))} for part in parts]


def test_a_rolling_update_keeps_services_and_their_checks(release, tmp_path):
    def passing():
        return len(call(hub, "GET", "health/service/web?passing"))

    def node_addresses():
        return {it["Node"]["Address"] for it in call(hub, "GET", "health/service/web")}

    def owned(node):
        records = hub.must("GET", "/api/registry/clusters")["clusters"]
        return [it for it in records if it.get("owner") == node.name]

    if not (release.source / "plugins" / "mpreg-consul").exists():
        pytest.skip("this release does not serve Consul's API")
    with (
        Application("web") as app,
        Hub(tmp_path, "top", "regional") as top,
        Hub(tmp_path, "hub", "local") as hub,
        Hub(tmp_path, "agent", "cluster") as agent,
    ):
        for child, parent in ((hub, top), (agent, hub)):
            child.config["node"]["parent_hub"] = parent.name
            child.config["federation"]["peers"] = {parent.name: {"host": HOST, **parent.ports}}
        top.start(HEAD)
        beat = {"CheckID": "beat", "Name": "Beat", "Notes": "n", "TTL": "1h", "DeregisterCriticalServiceAfter": "2h"}
        services = [
            {"ID": "a:1", "Tags": ["z", "k=2", "k=1"], "Meta": {"m": ""}, "Check": {**beat, "Status": "passing"}},
            {"ID": "b", "Address": "10.0.0.1", "Port": 81, "Check": {"HTTP": app.url, "Interval": "2s"}},
            {"ID": "c", "Port": 82, "Weights": {"Passing": 3, "Warning": 2}},
        ]
        for node, port in zip((hub, agent), free_ports(2), strict=True):
            node.config["plugins"] = {"options": {"consul": {"port": port}}}
            start(node, release)
            for service in services:
                call(node, "PUT", "agent/service/register", {"Name": "web", **service})
        until(lambda: passing() == 6, "all are passing")
        # Until the release knows a node, it shows the node's address as that of each service without one.
        until(lambda: node_addresses() == {HOST}, "the hub knows both nodes")
        before = shown(hub)

        for node, stop in ((hub, signal.SIGKILL), (agent, signal.SIGTERM)):
            node.stop(stop)
            start(node, HEAD)
            call(node, "PUT", "agent/check/pass/beat")
            until(lambda node=node: len(owned(node)) == 3, f"{node.name} has adopted its services")
            until(lambda: shown(hub) == before, "the services are as before")
            ttl, http = (check for it in owned(node) for check in it["checks"])
            assert (ttl["ttl"], ttl["deregister_after"], http["interval"]) == (3600, 7200, 2)

        app.status = 500
        call(agent, "PUT", "agent/check/fail/beat")
        call(agent, "PUT", "agent/service/deregister/c")
        until(lambda: passing() == 2, "the adopted checks count")
