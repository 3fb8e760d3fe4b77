"""curl and Python's file server around the gateway, with a network in which only the hubs reach each other."""

import json
import shutil
import subprocess
import sys
from random import Random

import pytest
from network_hosts import ApiInside, ip, network_of
from outside_programs import ENV, running

pytestmark = [
    pytest.mark.integration,
    pytest.mark.namespaces,
    pytest.mark.slow,
    pytest.mark.timeout(180),
    pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed (Debian: curl)"),
]

PRIVATE = "10.88.0.1"
"""An address of the hub's host to which the gateway's host has no route."""


def test_an_instance_at_another_hub_is_reached_through_that_hub_whatever_its_address(tools, tmp_path):
    files = tmp_path / "files"
    files.mkdir()
    (files / "index.html").write_text("<h1>hello</h1>")
    (files / "large").write_bytes(Random(1).randbytes(5_000_000))
    with network_of(["hub", "edge"]) as hosts:
        assert not ip("-n", hosts.of["hub"], "address", "add", f"{PRIVATE}/32", "dev", "lo")
        on_hub, on_edge = (("ip", "netns", "exec", hosts.of[name]) for name in ("hub", "edge"))
        configs = {
            "hub": tools.guide_config("hub", "local", "us-east", security=tools.keys),
            "edge": tools.guide_config("edge", "cluster", "us-east", "hub", security=tools.keys),
        }
        configs["edge"]["plugins"] = {"options": {"gateway": {"port": 8090}}}
        hub, edge = (
            tools.node(tmp_path, config, namespace=hosts.of[name], api=ApiInside(hosts.of[name])).start()
            for name, config in configs.items()
        )

        def curl(*words):
            command = (*on_edge, "curl", "-q", "-sS", "--max-time", "60", *words)
            env = {**ENV, "http_proxy": "http://127.0.0.1:8090"}
            return subprocess.run(command, env=env, capture_output=True, check=False).stdout

        def relayed(path):
            line = f'mpreg_gateway_requests_total{{path="{path}"}} '
            return float(edge.get("/metrics").partition(line)[2].split()[0])

        with running(tmp_path, *on_hub, sys.executable, "-m", "http.server", "-d", files, "9000"):
            tools.until(lambda: hub.answers() and edge.answers("/readyz"), 60, "both nodes serve")
            direct = f"http://{hosts.address('hub')}:9000"
            tools.until(lambda: curl("--noproxy", "*", direct), 60, "the file server listens")
            # The gateway's host has an address 127.0.0.1, too, where the instance is not.
            for name, host in {"public": hosts.address("hub"), "private": PRIVATE, "loopback": "127.0.0.1"}.items():
                instance = {"id": name, "services": [name], "endpoints": [f"http://{host}:9000"]}
                assert hub.ask("POST", "/api/registry/clusters", instance)[0] == 201
                url = f"http://{name}.service.mpreg"
                tools.until(lambda url=url: curl(url) == b"<h1>hello</h1>", 60, f"{name} responds")
                assert curl(f"{url}/large") == (files / "large").read_bytes()
                assert b"Content-Length: 5000000\r\n" in curl("--head", f"{url}/large")
                assert b"File not found" in curl(f"{url}/missing")
                assert curl("-i", "-z", "Jan 1 2099", f"{url}/large").startswith(b"HTTP/1.1 304")
            tools.until(lambda: (relayed("direct"), relayed("hubs")) == (0, 15), 30, "each path is counted")
            assert json.loads(curl("http://nothing.service.mpreg"))["error"]["code"] == "no_route"
            assert edge.get("/health")["checks"]["gateway"]["status"] == "healthy"
