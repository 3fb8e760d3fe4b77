"""Gives each host a role, and builds its configuration.

The hosts of a region become its global hub, its regional hub, that hub's standby, and local hubs. A node learns of
later ones from its pools, so a further host changes no other configuration.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, count
from typing import Any, NamedTuple

from mpreg_cli.operate.init.inventory import Inventory
from mpreg_core import Endpoint
from mpreg_core.ids import ZONE
from mpreg_core.names import is_loopback
from mpreg_node.config.endpoints import is_ipv6
from mpreg_node.config.environment import CONFIG_DIR
from mpreg_node.config.model import Peer
from mpreg_node.config.problems import Path

DATA = "data"
DNS_PORT, GATEWAY_PORT = 8600, 8090
STANDBY_HOSTS_MIN = 4
"""A standby needs a local hub's vote to take over. Without it, it is cut off when its hub fails."""


class Machine(NamedTuple):
    """A host and its node, whose id is `REGION-ROLE`."""

    id: str
    host: str
    region: str
    zone: str
    engine: str = "quorum"

    @property
    def role(self) -> str:
        """`global`, `regional`, `standby` or `local`."""
        return self.id.removeprefix(f"{self.region}-").partition("-")[0]

    @property
    def tier(self) -> str:
        """The node's `hub_tier`."""
        return "regional" if self.role == "standby" else self.role


def check_written(inventory: Inventory, written: Sequence[Machine]) -> Iterator[tuple[Path, str]]:
    """Yield an error for each machine of an earlier run that the inventory omits or describes differently."""
    hosts = {host.address: host for host in inventory.hosts()}
    if other := next((it for it in written if it.engine in {"quorum", "raft"} - {inventory.consensus}), None):
        got = f"expected {other.engine}, as {other.id} has, got {inventory.consensus}"
        yield ("consensus",), f"{got}: to change it, run `mpreg strategy swap`, and edit each node's configuration"
    for machine in written:
        host, remedy = hosts.get(machine.host), f"move the directory {machine.id} away"
        if host is None:
            message = f"expected {machine.host}, the host of {machine.id}: list it; if it is gone for good, {remedy}"
            yield ("regions", machine.region), message
        elif host.region != machine.region:
            yield host.path, f"expected {machine.host} in {machine.region}, as before; to give it a new node, {remedy}"
        elif host.zone != machine.zone:
            got = f"expected the zone {machine.zone!r}, as before, got {host.zone!r}"
            yield host.path, f"{got}: first change node.tags.{ZONE} in the configuration of {machine.id}"


def assign(inventory: Inventory, written: Sequence[Machine]) -> list[Machine]:
    """Return the machines of the new hosts. Each takes the first role that is free in its region."""
    ids, hosts, added = {it.id for it in written}, {it.host for it in written}, []
    for host in inventory.hosts():
        if host.address not in hosts:
            standby = ("standby",) if len(inventory.regions[host.region]) >= STANDBY_HOSTS_MIN else ()
            roles = chain(("global", "regional"), standby, (f"local-{number}" for number in count(1)))
            node = next(name for role in roles if (name := f"{host.region}-{role}") not in ids)
            ids.add(node)
            added.append(Machine(node, host.address, host.region, host.zone, inventory.consensus))
    return added


def configuration(machine: Machine, machines: Sequence[Machine], inventory: Inventory) -> dict[str, Any]:
    """Return a machine's configuration, without the section `security`. `machines` are all of the federation."""
    node: dict[str, object] = {"id": machine.id, "region": machine.region, "hub_tier": machine.tier}
    seeds = [str(Endpoint(it.host, Peer().membership_port)) for it in machines if it.role == "global"]
    federation: dict[str, object] = {"name": inventory.federation, "seeds": seeds}
    if machine.role == "global":
        federation["bootstrap_expect"] = len(seeds)
    else:
        node["parent_hub"] = f"{machine.region}-{'regional' if machine.role == 'local' else 'global'}"
        hubs = (it for it in machines if it.region == machine.region and it.role != "local")
        federation["peers"] = {it.id: it.host for it in hubs if it != machine}
    if machine.role == "standby":
        node["stands_by_for"] = f"{machine.region}-regional"
    place = {"node": node, "federation": federation, "consensus": {"strategy": machine.engine}}
    return on_host(place, machine.host, machine.zone, inventory.dns_allow)


def on_host(config: Mapping[str, Any], host: str, zone: str, dns_allow: Sequence[str]) -> dict[str, Any]:
    """Add a host's addresses, listeners and directories to a configuration."""
    node = config["node"] | ({"tags": {ZONE: zone}} if zone else {}) | {"data_dir": beside_config(DATA)}
    network = {"advertise_host": host}
    dns: dict[str, object] = {"port": DNS_PORT}
    if is_loopback(host):  # all nodes share one machine
        network["listen_host"] = dns["host"] = host
    elif dns_allow:
        dns |= {"host": "::" if is_ipv6(host) else "0.0.0.0", "allow": list(dns_allow)}
    options = {
        "admin-http": {"tls": True},  # HTTPS then stays on after a rollback, and on an encrypted network
        "dns": dns,
        "gateway": {"port": GATEWAY_PORT},
        "backup": {"directory": beside_config("backups")},
    }
    return {**config, "node": node, "network": network, "plugins": {"options": options}}


def beside_config(name: str) -> str:
    """Return the path of a file in the configuration's directory, wherever that is copied to."""
    return f"${{{CONFIG_DIR}}}/{name}"
