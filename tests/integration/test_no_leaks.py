"""Each kind of call, with marked secrets, in each shipped federation. Neither a wiretap nor a viewer finds a mark."""

import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
from contextlib import closing, suppress

import marked_calls
import pytest
import shipped
from marked_calls import CONSUL_PORT, GATEWAY_PORT, SECRET, VALUE
from namespaces import inside
from network_hosts import ApiInside, network_of
from wiretap import tapped

from mpreg_core.sockets import HANDSHAKE
from mpreg_node import load_config

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(300)]

LISTENERS = [
    word
    for name, port in {"gateway": GATEWAY_PORT, "consul": CONSUL_PORT}.items()
    for word in ("--set", f"plugins.options.{name}.port={port}")
]
FILLED = {"{name}": "web", "{id}": "web-1", "{key}": "eventual"}
CONSUL = (
    "agent/self",
    "agent/services",
    "agent/checks",
    "health/state/any",
    "health/service/web",
    "catalog/service/web",
)


class Caller:
    """The machine of somebody who calls the nodes. Without a `ca_file`, it uses plain HTTP."""

    def __init__(self, hosts, token="", ca_file=None):
        self._namespace, self._headers = hosts.of["caller"], {"authorization": f"Bearer {token}"} if token else {}
        self._tls = ca_file and ssl.create_default_context(cafile=ca_file)

    def get(self, host, port, path):
        """Return the status and the text. Of a stream, return what comes without a pause."""
        kind = http.client.HTTPSConnection if self._tls else http.client.HTTPConnection
        with closing(kind(host, port, timeout=20, **({"context": self._tls} if self._tls else {}))) as connection:
            with inside(self._namespace):
                connection.connect()
            link, parts = connection.sock, []
            connection.request("GET", path, headers=self._headers | {"last-event-id": "0"})
            with connection.getresponse() as response, suppress(TimeoutError):
                if response.headers.get_content_type() != "text/event-stream":
                    return response.status, response.read().decode(errors="replace")
                link.settimeout(0.1)
                parts += iter(response.read1, b"")
            return response.status, b"".join(parts).decode()

    def is_served(self, host):
        with suppress(OSError):
            return self.get(host, 8080, "/api/status")[0] == 200
        return False

    def reads_all(self, host):
        """Return the text of each page of a node."""
        paths = json.loads(self.get(host, 8080, "/openapi.json")[1])["paths"]
        pages = [
            (8080, re.sub(r"{\w+}", lambda it: FILLED.get(it[0], "x"), path)) for path in paths if "get" in paths[path]
        ]
        pages += [(8080, "/api/registry/discover?service=web"), (8080, "/api/routes?to=web"), (9090, "/metrics")]
        pages += [(CONSUL_PORT, f"/v1/{path}") for path in CONSUL]
        return {f"{host}:{port}{path}": self.get(host, port, path)[1] for port, path in pages}


@pytest.mark.parametrize("deployment", ["init", "guide", "compose", "kubernetes", "ansible", "terraform"])
def test_no_secret_is_on_the_wire_or_shown_to_a_viewer(tools, tmp_path, deployment):
    with network_of([*shipped.MACHINES, "caller"]) as hosts:
        addresses = [*map(hosts.address, shipped.MACHINES)]
        nodes = getattr(shipped, deployment)(tmp_path, addresses)
        ca_file, first, last = nodes[0].ca_file, addresses[0], addresses[-1]
        names = "".join(f"{at} {name}\n" for at, it in zip(addresses, nodes, strict=True) for name in it.names)
        for namespace in hosts.of.values():
            (hosts.files / namespace / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
            (hosts.files / namespace / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        operator, viewer = (shipped.token_for(nodes[0], role) for role in ("operator", "viewer"))
        env = os.environ | {"MPREG_TOKEN": operator, "MPREG_CA_FILE": str(ca_file)}
        reader = Caller(hosts, viewer, ca_file)
        if deployment == "compose":  # its certificates name the containers
            reader._tls.check_hostname, first = False, nodes[0].id

        scope = "region" if deployment == "terraform" else "federation"  # it has no global hub
        flags = *LISTENERS, "--set", f"federation.default_scope={scope}"

        with tapped(hosts) as packets:
            for node, machine in zip(nodes, shipped.MACHINES, strict=True):
                shipped.start(tools, node, *flags, namespace=hosts.of[machine], api=ApiInside(hosts.of[machine]))
            tools.until(lambda: all(map(reader.is_served, addresses)), 60, "all nodes take tokens")
            program = marked_calls.__file__
            tools.program(hosts.of["third"], program, "serve", env=env | {"MPREG_HUBS": f"{last}:8084"})
            calling = tools.program(
                hosts.of["caller"], program, "call", f"{last}:8084", scope, env=env | {"MPREG_HUBS": f"{first}:8084"}
            )
            assert calling.wait(120) == 0
            pages = {page: text for host in addresses for page, text in reader.reads_all(host).items()}
            encrypted = len(packets)

            for port in (8080, 9090, CONSUL_PORT, GATEWAY_PORT):
                status, text = Caller(hosts, "plain-token").get(addresses[0], port, "/api/status")
                assert (status, "expected TLS from another machine" in text) == (403, True)
            assert Caller(hosts).get(addresses[0], 8080, "/livez")[0] == 200
            command = "ip", "netns", "exec", hosts.of["caller"], sys.executable, "-m", "mpreg_cli", "members"
            refused = subprocess.run(
                (*command, "--api", f"http://{first}:8080"), env=env, capture_output=True, text=True, check=False
            )
            assert (refused.returncode != 0, "so none was sent" in refused.stderr) == (True, True), refused
            tools.close()

    security = load_config(nodes[0].file, env=nodes[0].env).security
    secrets = SECRET, operator, viewer, security.authentication.secret_key, *security.gossip_keys
    assert any(b"plain-token" in it.payload for it in packets), "the wiretap reads plain text"
    assert [it for it in packets if any(mark.encode() in it.payload for mark in (VALUE, *secrets))] == []
    starts = {(it.source, it.target): it for it in reversed(packets[:encrypted]) if it.protocol == socket.IPPROTO_TCP}
    assert [it for it in starts.values() if not it.payload.startswith(HANDSHAKE)] == []
    assert any(it.protocol == socket.IPPROTO_UDP for it in packets) == bool(security.gossip_keys)

    pages |= {node.id: node.log() for node in tools.nodes}
    assert [any(mark in text for text in pages.values()) for mark in (VALUE, "?key=***")] == [True, True]
    assert [page for page, text in pages.items() if any(it in text for it in secrets)] == []
