"""Three regions as `mpreg init` writes them. Each has a further host, `REGION-app`, with the workload."""

import json
import os
import ssl
import subprocess
import sys
import time
from contextlib import contextmanager
from itertools import pairwise

import yaml
from network_hosts import ApiInside, network_of

from gameday import workload
from gameday.workload import PERIODS_S, SERVING, TIMEOUT_S, WEB_PORT, Sample

REGIONS = (*SERVING, "ap")
LAYOUTS = {"three": ("global",), "twelve": ("global", "regional", "standby", "local-1")}
"""The hubs of each region, by the number of all."""

PATIENCE_S = 90
IS_MEASURED = bool(os.environ.get("GAME_DAY_MEASURED"))


@contextmanager
def deployed(tools, folder, layout, spare=(), **inventory):
    """Yield a `Deployment` whose workload runs. Skips the test if there can be no namespaces or firewalls."""
    roles = LAYOUTS[layout]
    names = [f"{region}-{role}" for region in REGIONS for role in (*roles, "app")]
    with network_of([*names, *spare], firewalls=True) as hosts:
        try:
            deployment = Deployment(tools, folder, hosts, roles, inventory)
            deployment.start()
            yield deployment
        finally:
            tools.close()


class Deployment:
    def __init__(self, tools, folder, hosts, roles, inventory):
        self.tools, self.folder, self.hosts = tools, folder, hosts
        self.hubs = {region: [f"{region}-{role}" for role in roles] for region in REGIONS}
        self.kinds = [kind for kind in PERIODS_S if kind != "regional" or "regional" in roles]
        self.nodes, self._samples, self._offsets = {}, [], dict.fromkeys(REGIONS, 0)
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
        for region in REGIONS:
            hubs = self.hubs[region][:0:-1] or dict.fromkeys([*self.hubs[region], *self.nodes])
            host = f"{region}-app"
            self.run(
                host, region, workload.__file__, region, ",".join(self.kinds), *map(self.hosts.address, (host, *hubs))
            )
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
        for region in REGIONS:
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
        self.until_working(REGIONS)
        accepted = {it.result for it in self.samples() if it.kind == "job" and not it.error}
        self.until_none("lost jobs", lambda: accepted - {it.result for it in self.samples() if it.kind == "worked"})

        def without_lock():
            holds = {it.region: not it.error for it in self.samples() if it.kind == "held"}
            return [region for region in REGIONS if not holds.get(region)]

        self.until_none("no lock", without_lock)
