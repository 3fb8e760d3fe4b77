"""Regions as `mpreg init` writes them. Each has a further host, `REGION-app`, with the workload."""

import json
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import contextmanager
from itertools import pairwise
from typing import NamedTuple

import yaml
from network_hosts import ApiInside, network_of
from slow_switch import Way

from gameday import planet, workload
from gameday.workload import PERIODS_S, SERVING, TIMEOUT_S, WEB_PORT, Sample

REGIONS = (*SERVING, "ap")
ROLES = ("global", "regional", "standby", "local-1")


class Layout(NamedTuple):
    """The regions in `tiered` have hubs of all `ROLES`, and the others a global hub. Without `links`, all are near."""

    tiered: tuple[str, ...] = ()
    regions: tuple[str, ...] = REGIONS
    links: Mapping[tuple[str, str], Way] = {}
    router: str = ""

    def hubs(self, region: str) -> list[str]:
        return [f"{region}-{role}" for role in (ROLES if region in self.tiered else ROLES[:1])]


LAYOUTS = {
    "three": Layout(),
    "twelve": Layout(REGIONS),
    "five": Layout((), planet.REGIONS, planet.LINKS, "graph"),
    "eleven": Layout(SERVING, planet.REGIONS, planet.LINKS),
}
"""By the number of all hubs."""

PATIENCE_S = 90
IS_MEASURED = bool(os.environ.get("GAME_DAY_MEASURED"))


@contextmanager
def deployed(tools, folder, layout, spare=(), **inventory):
    """Yield a `Deployment` whose workload runs. Skips the test if there can be no namespaces or firewalls."""
    layout = LAYOUTS[layout]
    region_of = {host: region for region in layout.regions for host in (*layout.hubs(region), f"{region}-app")}
    with network_of([*region_of, *spare], slow=bool(layout.links), firewalls=True, region_of=region_of) as hosts:
        for pair, way in layout.links.items():
            hosts.set_link(*pair, way)
        try:
            deployment = Deployment(tools, folder, hosts, layout, inventory)
            deployment.start()
            yield deployment
        finally:
            tools.close()


class Deployment:
    def __init__(self, tools, folder, hosts, layout, inventory):
        self.layout, self.regions = layout, layout.regions
        self.tools, self.folder, self.hosts = tools, folder, hosts
        self.hubs = {region: layout.hubs(region) for region in self.regions}
        self.kinds = [kind for kind in PERIODS_S if kind != "regional" or layout.tiered == layout.regions]
        self.nodes, self._samples, self._offsets = {}, [], dict.fromkeys(self.regions, 0)
        regions = {region: [hosts.address(hub) for hub in hubs] for region, hubs in self.hubs.items()}
        (folder / "hosts.yaml").write_text(
            yaml.safe_dump({"regions": regions, "dns_allow": ["10.0.0.0/8"], **inventory})
        )
        code, _, errors = tools.mpreg("init", folder / "hosts.yaml", "--out", folder)
        assert code == 0, errors
        self._env = os.environ | {"MPREG_TOKEN_FILE": str(folder / "token"), "SSL_CERT_FILE": str(folder / "ca/ca.pem")}
        self.host_of = {}
        self.renew_token()
        for hub in (hub for hubs in self.hubs.values() for hub in hubs):
            self.add_node(hub)

    def add_node(self, host):
        """Return the node whose directory has the name of its host."""
        config = yaml.safe_load((self.folder / host / "node.yaml").read_text())
        if self.layout.router:
            config["routing"] = {"strategy": self.layout.router}
        where = {"namespace": self.hosts.of[host], "api": self.api_of(host, self._token)}
        node = self.tools.node(self.folder / host, config, is_daemon=IS_MEASURED, **where)
        self.nodes[node.id], self.host_of[node.id] = node, host
        return node

    def api_of(self, host, token):
        return ApiInside(self.hosts.of[host], ssl.create_default_context(cafile=self.folder / "ca/ca.pem"), token)

    def issue_token(self, *flags):
        secrets = self.folder / "ca/secrets.yaml"
        return self.tools.mpreg("token", "issue", "--role", "admin", "--config", secrets, *flags)[1].strip()

    def renew_token(self):
        """Give all programs a new token."""
        self._token = self.issue_token()
        (self.folder / "token.new").write_text(self._token)
        (self.folder / "token.new").replace(self.folder / "token")
        for hub, node in self.nodes.items():
            node.api = self.api_of(self.host_of[hub], self._token)

    def command(self, host, line, code=0):
        """Run a line of the shell at a host, without credentials in its environment."""
        shell = "ip", "netns", "exec", self.hosts.of[host], "sh", "-c", line
        env = {"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"}
        done = subprocess.run(shell, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == code, done
        return done

    def start(self):
        for node in self.nodes.values():
            node.start()
        self.until_ready()
        for region in self.regions:
            hubs = self.hubs[region][:0:-1] or dict.fromkeys([*self.hubs[region], *self.nodes])
            host = f"{region}-app"
            lists = ",".join(self.kinds), ",".join(SERVING if self.layout.links else self.regions)
            self.run(host, region, workload.__file__, region, *lists, *map(self.hosts.address, (host, *hubs)))
        for region in SERVING:
            url = f"http://{self.hosts.address(f'{region}-app')}:{WEB_PORT}/"
            words = f"clusters register web-{region} --service web --endpoint {url} --check {url} --check-interval 2"
            api = f"https://{self.hubs[region][-1]}:8080"
            assert self.run(f"{region}-app", "register", "-m", "mpreg_cli", *words.split(), "--api", api).wait() == 0
        self.until_well()

    def run(self, host, name, *arguments):
        """Start Python at a host. It prints to `NAME.out` and `NAME.err`."""
        with open(self.folder / f"{name}.out", "ab") as out, open(self.folder / f"{name}.err", "ab") as err:
            options = {"env": self._env, "cwd": self.folder, "stdout": out, "stderr": err}
            return self.tools.program(self.hosts.of[host], *arguments, start_new_session=IS_MEASURED, **options)

    def machines(self, *regions):
        return [host for region in regions for host in (*self.hubs[region], f"{region}-app")]

    def samples(self, since_s=0.0):
        for region in self.regions:
            with open(self.folder / f"{region}.out", "rb") as file:
                file.seek(self._offsets[region])
                lines = [line for line in file if line.endswith(b"\n")]
            self._offsets[region] += sum(map(len, lines))
            self._samples += (Sample(*json.loads(line)) for line in lines)
        return [it for it in self._samples if it.at_s >= since_s]

    def gaps(self, since_s, regions):
        """Return the longest time without a success in any of the regions, less the period, for each operation."""
        samples, now_s, gaps = self.samples(since_s), time.monotonic(), dict.fromkeys(self.kinds, 0.0)
        for kind in gaps:
            for region in regions:
                times = [it.at_s for it in samples if (it.region, it.kind, it.error) == (region, kind, "")]
                gaps[kind] = max(gaps[kind], *(b - a - PERIODS_S[kind] for a, b in pairwise([since_s, *times, now_s])))
        return gaps

    def findings(self, region):
        """Return the findings of `mpreg doctor` at the lowest hub of a region."""
        return self.nodes[self.hubs[region][-1]].get("/api/doctor")["findings"]

    def regions_between(self, source: str, target: str) -> list[str] | None:
        """Send a request between the lowest hubs of two regions. Return the other regions on its path, or None."""
        body = {"service": "mpreg.echo", "payload": 1, "target": self.hubs[target][-1]}
        status, reply = self.nodes[self.hubs[source][-1]].ask("POST", "/api/requests", body)
        return sorted({self.hosts.region_of[it] for it in reply["path"]} - {source, target}) if status == 200 else None

    def until_none(self, what, find, patience_s=PATIENCE_S):
        """Wait until `find` returns nothing. It is called once a second, so that it adds little load."""
        ends_s = time.monotonic() + patience_s
        while found := find():
            assert time.monotonic() < ends_s, f"{what} after {patience_s} s: {found}"
            time.sleep(1)

    def until_ready(self):
        self.until_none("not ready", lambda: [name for name, it in self.nodes.items() if not it.answers("/readyz")])

    def until_working(self, regions):
        """Wait until the regions' operations that begin from now on succeed."""
        since_s = time.monotonic() + TIMEOUT_S

        def failing():
            latest = {(region, kind): "no outcome" for region in regions for kind in self.kinds}
            recent = sorted(self.samples(max(since_s, time.monotonic() - TIMEOUT_S)), key=lambda it: it.error)
            latest |= {(it.region, it.kind): it.error for it in recent if (it.region, it.kind) in latest}
            return {key: error for key, error in latest.items() if error}

        self.until_none("operations fail", failing)

    def until_well(self):
        """Wait until all operations succeed, each region holds its lock, and each accepted job was delivered."""
        self.until_ready()
        self.until_working(self.regions)
        accepted = {it.result for it in self.samples() if it.kind == "job" and not it.error}
        self.until_none("lost jobs", lambda: accepted - {it.result for it in self.samples() if it.kind == "worked"})

        def without_lock():
            holds = {it.region: not it.error for it in self.samples() if it.kind == "held"}
            return [region for region in self.regions if not holds.get(region)]

        self.until_none("no lock", without_lock)
