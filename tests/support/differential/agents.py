"""The two sides. Each has the agents `hub` and `machine`, with the same names, addresses and node metadata."""

import json
import select
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import Any, NamedTuple

import dns.message
import dns.query
from free_ports import free_ports
from outside_programs import running

from mpreg_consul.documents import node_uuid

HOSTS = {"hub": "127.0.0.1", "machine": "127.64.0.3"}
META = {"hub": {"rack": "a"}, "machine": {"rack": "b"}}
TIMEOUT_S = 20

UPPER_HUBS, UPPER_HOST = ("global", "regional"), "127.64.0.4"
"""A local hub needs these nodes above it. Consul has no counterparts, so lists of nodes are read without them."""


class Reply(NamedTuple):
    status: int
    body: Any
    consul_index: str


class Agent:
    """The HTTP API and the DNS server of one process."""

    def __init__(self, name):
        self.name, self.host = name, HOSTS[name]
        self.http, self.dns = free_ports(2)

    def send(self, method, path, body=None):
        connection = HTTPConnection(self.host, self.http, timeout=TIMEOUT_S)
        connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body))
        return connection

    def call(self, method, path, body=None):
        with closing(self.send(method, path, body)) as connection, connection.getresponse() as response:
            text = response.read().decode()
            is_json = text and "json" in response.getheader("content-type", "")
            return Reply(response.status, json.loads(text) if is_json else text, response.getheader("x-consul-index"))

    def get(self, path):
        return self.call("GET", path).body

    def resolve(self, name, kind):
        return dns.query.tcp(dns.message.make_query(name, kind), self.host, TIMEOUT_S, self.dns, one_rr_per_rrset=True)

    def is_ready(self):
        try:
            leader = self.call("GET", "status/leader")
        except OSError:
            return False
        return leader.status == 200 and bool(leader.body)


class BlockingQuery:
    """A query that waits for the answer after the present one, `before`."""

    def __init__(self, agent, path):
        _, self.before, index = agent.call("GET", path)
        known = f"index={index}" if index else f"hash={self.before['ContentHash']}"
        self._connection = agent.send("GET", f"{path}{'&' if '?' in path else '?'}{known}&wait=3m")

    def has_woken(self):
        poll = select.poll()
        poll.register(self._connection.sock, select.POLLIN)
        return bool(poll.poll(0))

    def close(self):
        self._connection.close()


class ConsulAgent(Agent):
    """A server, or a client of one."""

    def __init__(self, name, directory, server=None):
        super().__init__(name)
        self._directory, self._running = directory / f"consul-{name}", ExitStack()
        self.serf, rpc = free_ports(2)
        config = {
            "node_name": name,
            "node_id": node_uuid(name),
            "node_meta": META[name],
            "data_dir": "data",
            "bind_addr": self.host,
            "client_addr": self.host,
            "ports": {"http": self.http, "dns": self.dns, "serf_lan": self.serf, "server": rpc, "serf_wan": -1},
            "disable_update_check": True,
            "disable_coordinates": True,
            "check_update_interval": "0s",  # by default, a new output reaches the catalog after minutes
            "limits": {"http_max_conns_per_client": 0},  # a blocking query counts on after its client has gone
            "performance": {"raft_multiplier": 1},
        }
        if server is None:
            config |= {"server": True, "bootstrap": True}
        else:
            config |= {"retry_join": [f"{server.host}:{server.serf}"], "retry_interval": "200ms"}
        self._directory.mkdir()
        (self._directory / "agent.json").write_text(json.dumps(config))

    def start(self):
        self._running.enter_context(running(self._directory, "consul", "agent", "-config-file", "agent.json"))

    def kill(self):
        self._running.close()


class MpregAgent(Agent):
    """A node of the tier `cluster` below a hub, or that local hub. The hubs above it run all the time."""

    def __init__(self, name, directory, tools, hub=None):
        super().__init__(name)

        def below(parent, node, **sections):
            node |= {"region": "dc1", "parent_hub": parent and parent.id, "data_dir": str(directory / node["id"])}
            peers = {parent.id: tools.peer_of(parent.ports) | {"host": _host_of(parent.id)}} if parent else {}
            network = dict.fromkeys(("listen_host", "advertise_host"), _host_of(node["id"]))
            config = {"node": node, "network": network, "federation": {"peers": peers}, **sections}
            return tools.node(directory, config, ports=tools.free_ports())

        parent = hub and hub.process
        for tier in () if hub else UPPER_HUBS:
            parent = below(parent, {"id": tier, "hub_tier": tier}).start()
            tools.until(lambda it=parent: "the node is ready" in it.log(), 60, f"the {tier} hub is ready")
        listeners = {"consul": {"port": self.http}, "dns": {"port": self.dns, "host": self.host, "domain": "consul"}}
        self.process = below(
            parent,
            {"id": name, "hub_tier": "cluster" if hub else "local", "tags": META[name]},
            plugins={"options": listeners},
        )
        self.start, self.kill = self.process.start, self.process.kill


def _host_of(node):
    return HOSTS.get(node, UPPER_HOST)
