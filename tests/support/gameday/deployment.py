"""Three regions as `mpreg init` writes them. Each has a further host, `REGION-app`, with the workload."""

import json
import os
import ssl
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
def deployed(tools, folder, layout):
    """Yield a `Deployment` whose workload runs. Skips the test if there can be no namespaces or firewalls."""
    roles = LAYOUTS[layout]
    with network_of([f"{region}-{role}" for region in REGIONS for role in (*roles, "app")], firewalls=True) as hosts:
        try:
            deployment = Deployment(tools, folder, hosts, roles)
            deployment.start()
            yield deployment
        finally:
            tools.close()


class Deployment:
    def __init__(self, tools, folder, hosts, roles):
        self.tools, self.folder, self.hosts = tools, folder, hosts
        self.hubs = {region: [f"{region}-{role}" for role in roles] for region in REGIONS}
        self.kinds = [kind for kind in PERIODS_S if kind != "regional" or "regional" in roles]
        self.nodes, self._samples, self._offsets = {}, [], dict.fromkeys(REGIONS, 0)
        regions = {region: [hosts.address(hub) for hub in hubs] for region, hubs in self.hubs.items()}
        (folder / "hosts.yaml").write_text(yaml.safe_dump({"regions": regions, "dns_allow": ["10.0.0.0/8"]}))
        code, _, errors = tools.mpreg("init", folder / "hosts.yaml", "--out", folder)
        assert code == 0, errors
        token = tools.mpreg("token", "issue", "--role", "admin", "--config", folder / "ca/secrets.yaml")[1].strip()
        self._env = os.environ | {"MPREG_TOKEN": token, "SSL_CERT_FILE": str(folder / "ca/ca.pem")}
        tls = ssl.create_default_context(cafile=folder / "ca/ca.pem")
        for hub in (hub for hubs in self.hubs.values() for hub in hubs):
            config, api = yaml.safe_load((folder / hub / "node.yaml").read_text()), ApiInside(hosts.of[hub], tls, token)
            self.nodes[hub] = tools.node(folder / hub, config, namespace=hosts.of[hub], api=api, is_daemon=IS_MEASURED)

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

    def until_none(self, what, find):
        """Wait until `find` returns nothing. It is called once a second, so that it adds little load."""
        ends_s = time.monotonic() + PATIENCE_S
        while found := find():
            assert time.monotonic() < ends_s, f"{what} after {PATIENCE_S} s: {found}"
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
