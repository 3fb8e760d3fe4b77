"""Faults as context managers: each lasts while it is open, and yields the names that `doctor` must blame.

Hosts drop what they receive, so a sender gets no error.
"""

import signal
import time
from contextlib import contextmanager

import yaml

from gameday.deployment import PATIENCE_S


@contextmanager
def stop(deployment, hub, by):
    node = deployment.nodes[hub]
    node.signal(by)
    node.ended(PATIENCE_S)
    try:
        yield [hub]
    finally:
        node.start()


@contextmanager
def freeze(deployment, hub):
    deployment.nodes[hub].signal(signal.SIGSTOP)
    try:
        yield [hub]
    finally:
        deployment.nodes[hub].signal(signal.SIGCONT)


@contextmanager
def rolling_update(deployment):
    """The update's command asks this process for each restart, as it would ask systemd."""
    command = 'touch "$NODE.restart"; while [ -e "$NODE.restart" ]; do sleep 0.1; done'
    plan = {"nodes": {hub: f"https://{hub}:8080" for hub in deployment.nodes}, "command": command, "timeout": 60}
    (deployment.folder / "update.yaml").write_text(yaml.safe_dump(plan))
    update = deployment.run("ap-app", "update", "-m", "mpreg_cli", "rolling-update", "update.yaml")

    def supervise():
        for request in deployment.folder.glob("*.restart"):
            with stop(deployment, request.stem, signal.SIGTERM):
                request.unlink()
        return update.poll() is not None

    deployment.tools.until(supervise, 4 * PATIENCE_S, "the update ends")
    assert update.returncode == 0, (deployment.folder / "update.err").read_text()
    yield []


@contextmanager
def cut_region(deployment, region):
    others = [it for it in deployment.regions if it != region]
    with _filtered(deployment, {region: others} | {it: [region] for it in others}, "drop"):
        yield [region]


@contextmanager
def break_link(deployment, rules="drop", *, both_ways=True):
    """Filters the link that carries the requests of `ap`."""
    used = [it.result for it in deployment.samples() if (it.region, it.kind, it.error) == ("ap", "dns", "")][-1]
    with _filtered(deployment, {used: ["ap"]} | ({"ap": [used]} if both_ways else {}), rules):
        yield [used, "ap"]


@contextmanager
def slow_link(deployment, pair, round_trip_ms, detour):
    """Requests between the two regions must pass the region `detour` while the link is slow, and only then."""

    def until_through(*regions):
        def other_paths():
            return [it for ends in (pair, pair[::-1]) if (it := deployment.regions_between(*ends)) != [*regions]]

        began_s = time.monotonic()
        deployment.until_none(f"requests do not pass just {regions}", other_paths)
        return time.monotonic() - began_s

    usual = deployment.layout.links[pair]
    until_through()
    deployment.hosts.set_link(*pair, usual._replace(delay_ms=round_trip_ms / 2))
    try:
        detour_s = until_through(detour)
        yield []
    finally:
        deployment.hosts.set_link(*pair, usual)
    print(f"\nthe detour began after {detour_s:.1f} s, and ended {until_through():.1f} s after the link's recovery")


@contextmanager
def forget_connections(deployment):
    """Between regions, only the TCP connections that begin from now on pass."""
    flow = "ip saddr . tcp sport . tcp dport"
    rules = f"tcp flags syn add @opened {{ {flow} }}; {flow} != @opened drop"
    regions = deployment.regions
    with _filtered(deployment, {region: set(regions) - {region} for region in regions}, rules):
        yield []


@contextmanager
def _filtered(deployment, sources, rules):
    """Applies rules to the packets that each region of `sources` gets from the regions that it maps to."""
    hosts = deployment.hosts
    try:
        for region, senders in sources.items():
            addresses = ", ".join(map(hosts.address, deployment.machines(*senders)))
            table = f"""table ip fault {{
                set opened {{ type ipv4_addr . inet_service . inet_service; flags dynamic; }}
                chain incoming {{ type filter hook input priority 0; ip saddr != {{ {addresses} }} accept; {rules}; }}
            }}"""
            for host in deployment.machines(region):
                hosts.nft(host, table)
        yield
    finally:
        for host in deployment.machines(*sources):
            hosts.nft(host, "flush ruleset")
