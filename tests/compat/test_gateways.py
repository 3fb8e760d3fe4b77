"""The gateways and hubs of a release work beside new ones: directly, through a hub, and within a shared limit."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from free_ports import free_ports
from release_hubs import HOST, Hub, until
from releases import HEAD

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]

AGES = ("old", "new")


class Echo(BaseHTTPRequestHandler):
    """Its server has the `open` requests, and the `most` of them at a time."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.open.add(self)
        self.server.most = max(self.server.most, len(self.server.open))
        time.sleep(0.02)
        self.server.open.remove(self)
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    def log_message(self, *_):
        pass


def post(port, service, body=b"x"):
    with closing(HTTPConnection(HOST, port, timeout=60)) as connection:
        connection.request("POST", "/", body, {"Host": f"{service}.service.mpreg"})
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.parametrize("networks", [[], ["192.0.2.0/24"]], ids=["any network", "other networks"])
@pytest.mark.parametrize("age", AGES)
def test_both_gateways_share_an_instance_at_a_hub_of_either_age(tmp_path, release, age, networks):
    installed = {"old": release, "new": HEAD}
    with ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer((HOST, 0), Echo))
        server.open, server.most = set(), 0
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        top, ports = stack.enter_context(Hub(tmp_path, "top")), dict(zip(AGES, free_ports(2), strict=True))
        top.start(installed[age])
        for name, port in ports.items():
            hub = stack.enter_context(Hub(tmp_path, name, "regional"))
            hub.config["node"] |= {"parent_hub": "top", "region": name, "data_dir": str(tmp_path / name)}
            hub.config |= {
                "hubs": {"application_networks": networks},
                "plugins": {"options": {"gateway": {"port": port}}},
            }
            hub.knows(top)
            hub.start(installed[name])
        top.wait()
        for service, limit in (("web", {}), ("llm", {"streams": 2})):
            instance = {"id": service, "services": [service], "endpoints": [f"http://{HOST}:{server.server_port}"]}
            top.must("POST", "/api/registry/clusters", instance | limit)
            for port in ports.values():
                until(lambda port=port, service=service: post(port, service)[0] == 200, f"{service} is served")
                assert post(port, service, large := bytes(range(256)) * 4_000) == (200, large)
        with ThreadPoolExecutor(8) as pool:
            results = set(pool.map(lambda port: post(port, "llm"), [*ports.values()] * 20))
        assert (results, server.most) == ({(200, b"x")}, 2)
