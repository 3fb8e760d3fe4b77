"""An operator who follows the manual's procedures, at real hubs of `mpreg init` on loopback addresses.

`federation` is the operator's directory, as the procedures leave it. Each host has its own copy in `hosts`.
"""

import json
import os
import shlex
import shutil
import signal
import ssl
import subprocess
import time
from contextlib import contextmanager, suppress
from itertools import count

import httpx2
import killed
import yaml
from releases import HEAD

PATIENCE_S = 90
REGIONS = ("us", "eu", "ap")
PROCEDURES = []


def procedure(method):
    PROCEDURES.append(method.__name__)
    return method


def until(condition, what):
    ends = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < ends, what() if callable(what) else what
        time.sleep(0.5)


class Operator:
    """`accepted` and `refused` are tokens. `revoked` are the names that must stay locked out."""

    def __init__(self, folder, rng, releases, commands):
        self.folder, self.rng, self.releases, self.commands = folder, rng, releases, commands
        self.out, self.hosts = folder / "federation", folder / "hosts"
        network = f"127.{100 + os.getpid() % 100}.{os.getpid() // 100 % 250}"
        self._addresses = (f"{network}.{number}" for number in count(1))
        self.inventory = {region: [next(self._addresses)] for region in REGIONS}
        self.address = {f"{region}-global": hosts[0] for region, hosts in self.inventory.items()}
        self.processes, self.refused, self.revoked, self.value, self.accepted = {}, [], [], 0, ""

    # the means

    def mpreg(self, words, codes=(0,), killed_at=0, at="us-global"):
        script = f"[ -f federation/operator/env ] && . federation/operator/env; MPREG_API={self.url(at)} env -0"
        env = dict(it.split("=", 1) for it in HEAD.run("bash", "-c", script, cwd=self.folder).split("\0") if it)
        it = self.commands.run(shlex.split(words), self.folder, env, killed_at)
        assert codes is None or it.returncode in codes, f"mpreg {words}: {it.returncode}\n{it.stdout}\n{it.stderr}"
        return it

    def interrupted(self, words, steps):
        """Run a command that is killed at a random step, and then again."""
        first = self.mpreg(words, (0, killed.KILLED), self.rng.randint(1, steps))
        return self.mpreg(words) if first.returncode else first

    def url(self, hub):
        return f"https://{self.address[hub]}:8080"

    def status(self, hub, path, token=""):
        tls = ssl.create_default_context(cafile=self.out / "operator/ca.pem")
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        with suppress(httpx2.TransportError):
            return httpx2.get(self.url(hub) + path, headers=headers, verify=tls, trust_env=False).status_code

    def start(self, *hubs, release=HEAD):
        for hub in hubs:
            words = "run", "--config", self.hosts / hub / "node.yaml", "--set", "monitoring.health_check_interval=1"
            with (self.folder / f"{hub}.log").open("a") as log:
                self.processes[hub] = release.start(release.mpreg, *words, stdin=subprocess.DEVNULL, stderr=log)
        for hub in hubs:
            until(lambda hub=hub: self.status(hub, "/readyz") == 200, lambda hub=hub: self.log(hub))

    def stop(self, *hubs, how=signal.SIGKILL):
        for hub in hubs:
            (process := self.processes.pop(hub)).send_signal(how)
            process.wait(PATIENCE_S)

    def log(self, hub):
        return (self.folder / f"{hub}.log").read_text()[-3_000:]

    def init(self):
        (self.folder / "hosts.yaml").write_text(yaml.safe_dump({"federation": "planet", "regions": self.inventory}))
        self.interrupted("init hosts.yaml", 25)

    def deploy(self, *hubs):
        for hub in hubs:
            shutil.rmtree(self.hosts / hub, ignore_errors=True)
            shutil.copytree(self.out / hub, self.hosts / hub)

    def token(self, subject="ops", config="ca/secrets.yaml"):
        return self.mpreg(f"token issue --role viewer --subject {subject} --config federation/{config}").stdout.strip()

    def put(self, value):
        words = f"state put counter {value} --consistency linearizable"
        until(lambda: not self.mpreg(words, None).returncode, "no quorum")

    def findings(self):
        return json.loads(self.mpreg("doctor", None).stdout or '{"findings": [{"kind": "no response"}]}')["findings"]

    def begin(self):
        self.init()
        self.deploy(*self.address)
        self.start(*self.address)
        self.accepted = self.token()
        self.put(self.value)

    def check(self):
        """What must hold after each procedure. A hub that has lost its disk reports that for a minute."""

        def problems():
            return [it for it in self.findings() if it["kind"] not in ("journals", "late_work")]

        until(lambda: not problems(), lambda: str(problems()))
        until(lambda: not self.mpreg("security status", None).returncode, "the hubs' security settings differ")
        for hub in self.address:
            statuses = [self.status(hub, "/api/members", it) for it in (self.accepted, *self.refused)]
            assert statuses == [200, *[401] * len(self.refused)], hub
        read = self.mpreg("state get counter --consistency linearizable", at=self.rng.choice(list(self.address)))
        assert json.loads(read.stdout)["value"] == self.value
        self.value += 1
        self.put(self.value)

    def with_current_secrets(self, hub):
        config = yaml.safe_load((self.hosts / hub / "node.yaml").read_text())
        config["security"] |= yaml.safe_load((self.out / "ca/secrets.yaml").read_text())["security"]
        return config

    def another_hub(self):
        return self.rng.choice(["eu-global", "ap-global"])

    @contextmanager
    def broken_file(self):
        """One hub has an empty certificate file. Before that is mended, the hub must follow each change of tokens."""
        hub = self.rng.choice(list(self.address))
        file = self.hosts / hub / self.rng.choice(("node.key", "node.pem", "ca.pem", "revoked.pem"))
        content = file.read_bytes()
        file.write_bytes(b"")
        yield
        tokens = self.accepted, self.refused[-1]
        until(lambda: [self.status(hub, "/api/members", it) for it in tokens] == [200, 401], f"{file} is empty")
        file.write_bytes(content)

    # the procedures

    @procedure
    def restore(self):
        self.interrupted("backup global.backup", 3)
        self.put("stray")
        self.mpreg("restore global.backup --yes")

    @procedure
    def lose_all_disks(self):
        self.mpreg("backup global.backup")
        self.stop(*self.address)
        for hub in self.address:
            shutil.rmtree(self.hosts / hub / "data")
        self.start(*self.address)
        self.put("stray")
        self.mpreg("restore global.backup --yes")
        if any(self.status(hub, "/api/members", it) == 200 for hub in self.address for it in self.refused):
            until(lambda: "security_lost" in [it["kind"] for it in self.findings()], "doctor is silent")
        for hub in self.address:
            (self.hosts / hub / "node.yaml").write_text(yaml.safe_dump(self.with_current_secrets(hub)))
        self.reload(*self.address)
        until(lambda: not self.mpreg("security enable-renewal --dir federation/ca", None).returncode, "renewal is off")
        for name in self.revoked:
            self.mpreg(f"security revoke {name}")

    @procedure
    def rotate_gossip_key(self):
        self.interrupted("security rotate-gossip-key federation", 12)

    @procedure
    def rotate_token_secret(self):
        with self.broken_file():
            self.interrupted("security rotate-token-secret federation --overlap 0", 12)
            self.refused.append(self.accepted)
            self.accepted = self.token()
        assert self.status("us-global", "/api/members", self.token(config="us-global/node.yaml")) == 200

    @procedure
    def revoke(self):
        self.refused.append(self.token(name := f"user-{len(self.refused)}"))
        self.revoked.append(f"--subject {name}")
        with self.broken_file():
            self.mpreg(f"security revoke --subject {name}")

    @procedure
    def replace_hub(self):
        self.stop(hub := self.another_hub(), how=signal.SIGTERM)
        shutil.rmtree(self.hosts / hub)
        until(
            lambda: (it := self.mpreg(f"invite --replace {hub}", None)).stdout and self.join(it, hub), "no invitation"
        )
        self.revoked.append("--client stolen")  # any new revocation of certificates ends the report of the lost ones
        self.start(hub)

    def join(self, invited, hub):
        line = invited.stdout.removeprefix("mpreg ")
        return self.interrupted(f"{line} --host {self.address[hub]} --out hosts/{hub}", 24)

    @procedure
    def add_hub(self):
        """The host of the first invitation loses its disk before it starts."""
        if free := [region for region in REGIONS if f"{region}-regional" not in self.address]:
            self.address[hub := f"{free[0]}-regional"] = next(self._addresses)
            for place in (f"--region {free[0]} --hub-tier regional", f"--replace {hub}"):
                shutil.rmtree(self.hosts / hub, ignore_errors=True)
                self.join(self.mpreg(f"invite {place}"), hub)
                node = yaml.safe_load((self.hosts / hub / "node.yaml").read_text())["node"]
                assert (node["id"], node.get("stands_by_for")) == (hub, None)
            self.start(hub)

    @procedure
    def renew_by_hand(self):
        hub = self.rng.choice(list(self.address))
        self.interrupted(f"tls cert renew hosts/{hub}/node.pem federation/operator/admin.pem --dir federation/ca", 8)
        self.reload(hub)

    def reload(self, *hubs):
        for hub in hubs:
            self.mpreg("reload", at=hub)

    @procedure
    def replace_authority(self):
        old, new, operator = self.out / "ca", self.folder / "ca-2", self.out / "operator"
        self.interrupted("tls ca create --federation planet --dir ca-2", 6)

        def trust(*authorities):
            for place in (operator, *(self.hosts / hub for hub in self.address)):
                for name in ("ca.pem", "revoked.pem"):
                    (place / name).write_bytes(b"".join((it / name).read_bytes() for it in authorities))
            self.reload(*self.address)

        def certify(options, name, place, own_name):
            self.mpreg(f"tls cert create {options} --dir ca-2 --out fresh")
            for suffix in (".key", ".pem"):
                (self.folder / f"fresh/{name}{suffix}").replace(place / f"{own_name}{suffix}")

        trust(old, new)
        for hub, address in self.address.items():
            certify(f"--node {hub} --hub-tier {hub.partition('-')[2]} --host {address}", hub, self.hosts / hub, "node")
            self.reload(hub)
        certify("--client admin --role admin", "admin", operator, "admin")
        trust(new)
        until(lambda: not self.mpreg("security enable-renewal --dir ca-2", None).returncode, "renewal is off")
        (old / "secrets.yaml").rename(new / "secrets.yaml")
        shutil.rmtree(self.out)
        self.out.mkdir()
        new.rename(old)
        self.init()

    @procedure
    def recover(self):
        self.stop(*(lost := [hub for hub in self.address if hub != "us-global"]))
        for hub in lost:
            shutil.rmtree(self.hosts / hub / "data")
        until(lambda: not self.mpreg("recover --yes", None).returncode, "it does not recover")
        self.start(*lost)

    @procedure
    def roll_back(self):
        """One hub goes back by the steps of docs/upgrade.md, and is upgraded again."""
        release, hub = self.rng.choice(self.releases), self.another_hub()
        self.stop(hub, how=signal.SIGTERM)
        shutil.copy(self.out / "ca/revoked.pem", self.hosts / hub)
        self.start(hub, release=release)
        words = "state get counter --consistency linearizable"
        until(lambda: not self.mpreg(words, None, at=hub).returncode, lambda: self.log(hub))
        self.stop(hub, how=signal.SIGTERM)
        self.start(hub)
