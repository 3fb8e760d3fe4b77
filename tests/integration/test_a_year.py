"""The first year of a federation from `mpreg init`, by the commands of the deployment guide. No operation may fail.

`tox -e gameday` plays it with certificates that last a minute, and waits for the alerts of a real Prometheus. Other
runs play the commands alone.
"""

import json
import shlex
import time
from collections import Counter
from signal import SIGHUP, SIGTERM

import pytest
import yaml
from cryptography import x509
from gameday import faults
from gameday.deployment import IS_MEASURED, PATIENCE_S, deployed
from gameday.prometheus import Prometheus

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(1500)]

ALERT_S = 300
SECRETS = "ca/secrets.yaml"


class Year:
    def __init__(self, deployment):
        self.it = deployment

    def operate(self, words, code=0):
        return self.it.command("ops", f". operator/env && MPREG_API=https://us-global:8080 mpreg {words}", code)

    def not_followed(self, words, code=0):
        nodes = json.loads(self.operate(f"security {words}", code).stdout)["nodes"]
        return {it["node"]: it["state"] for it in nodes if it["state"] != "followed"}

    def left_s(self, hub):
        pem = self.it.nodes[hub].file.with_name("node.pem").read_bytes()
        return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp() - time.time()

    def statuses(self, token):
        apis = (self.it.api_of(host, token) for host in self.it.host_of.values())
        return {api.call("GET", "/api/members")[0] for api in apis}

    def join(self, host, invitation):
        line = self.operate(f"invite {invitation}").stdout.strip()
        other_root = shlex.join([*shlex.split(line)[:-1], "sha256:" + "0" * 64])
        assert "the token was not sent" in self.it.command(host, other_root, 1).stderr
        self.it.command(host, f"{line} --out {host}")
        assert "used already" in self.it.command(host, line, 1).stderr
        self.it.add_node(host).start()
        self.it.until_well()

    def stop_for_good(self, hub):
        del self.it.host_of[hub]
        node = self.it.nodes.pop(hub)
        node.signal(SIGTERM)
        node.ended(PATIENCE_S)

    def change_without(self, hub, words):
        self.it.until_none("not renewed", lambda: self.left_s(hub) < 45)
        with faults.stop(self.it, hub, SIGTERM):
            assert self.not_followed(words, 1) == {hub: "away"}
        self.it.until_well()
        assert self.not_followed("status") == {}

    def rotate_and_revoke(self):
        self.change_without("eu-global", f"rotate-gossip-key {SECRETS}")
        old = self.it.issue_token()
        self.change_without("ap-global", f"rotate-token-secret {SECRETS} --overlap {45 if IS_MEASURED else 600}")
        assert self.statuses(old) == {200}
        self.it.renew_token()
        if IS_MEASURED:
            self.it.until_none("the old secret stays", lambda: self.statuses(old) - {401})
        with (self.it.folder / SECRETS).open("a") as file:
            file.write("  authorization: {viewer_roles: [guest]}\n")
        assert self.not_followed(f"set-roles {SECRETS}") == {}
        ann = self.it.issue_token("--role", "guest", "--subject", "ann")
        assert self.statuses(ann) == {200}
        assert self.not_followed("revoke --subject ann") == {}
        assert self.statuses(ann) == {401}

    def renew_without_the_issuing_hub(self):
        self.it.until_none("not renewed", lambda: "to node us-regional" not in self.it.nodes["us-global"].log())
        self.it.until_none("not nearly due", lambda: not 23 < self.left_s("us-regional") < 25)
        with faults.stop(self.it, "us-global", SIGTERM):
            self.it.until_none("not renewed", lambda: self.left_s("us-regional") < 45)
        assert any("to node us-regional" in self.it.nodes[hub].log() for hub in ("eu-global", "ap-global"))
        self.it.until_well()

    def set_backups(self, hub, **options):
        node = self.it.nodes[hub]
        config = yaml.safe_load(node.file.read_text())
        config["plugins"]["options"]["backup"] = options
        node.file.write_text(yaml.safe_dump(config))
        node.signal(SIGHUP)


@pytest.mark.skipif(IS_MEASURED, reason="the whole year has these steps")
def test_each_task_is_one_command(tools, tmp_path):
    with deployed(tools, tmp_path, "three", spare=("ops", "eu-new")) as deployment:
        year = Year(deployment)
        year.rotate_and_revoke()
        year.stop_for_good("eu-global")
        year.join("eu-new", "--replace eu-global")
        assert year.not_followed("status") == {}
        assert "would be locked out" in year.operate("security revoke --subject admin", 1).stderr
        deployment.command("ops", year.operate("invite --region us --hub-tier regional").stdout)
        assert year.not_followed("status", 1) == {"us-regional": "away"}
        assert year.not_followed("revoke --node us-regional") == {}
        assert "event=JoinRefused" in deployment.nodes["us-global"].log()


@pytest.mark.skipif(not IS_MEASURED, reason="the alerts take minutes: tox -e gameday")
def test_a_year_passes_without_a_failed_operation_or_a_false_alert(tools, tmp_path):
    with deployed(tools, tmp_path, "three", spare=("ops", "us-new", "eu-new"), certificate_lifetime="1m") as it:
        year, prometheus, began_s = Year(it), Prometheus(it, "ops"), time.monotonic()
        (tmp_path / "ca/ca.key").unlink()
        year.join("us-new", "--region us --hub-tier regional")
        year.renew_without_the_issuing_hub()
        year.rotate_and_revoke()
        it.until_none("not scraped", lambda: it.nodes.keys() - prometheus.scraped())
        assert prometheus.ever_fired() == set()

        year.stop_for_good("us-regional")
        it.until_well()
        year.stop_for_good("eu-global")
        year.set_backups("ap-global", directory="/proc/backups", interval=5)
        expected = {
            ("MpregHubMissing", "us-regional"),
            ("MpregHubMissing", "eu-global"),
            ("MpregBackupTooOld", "ap-global"),
        }
        it.until_none("no alert", lambda: expected - prometheus.ever_fired(), ALERT_S)
        assert {"us-regional", "eu-global", "ap-global"} <= {finding["where"] for finding in it.findings("ap")}

        year.join("eu-new", "--replace eu-global")
        assert year.not_followed("revoke --node us-regional") == {}
        year.set_backups("ap-global", directory=str(tmp_path / "backups"))
        it.until_none("not renewed", lambda: "CertificateIssued" not in it.nodes["eu-global"].log())
        it.until_none("not scraped", lambda: it.nodes.keys() ^ prometheus.scraped())
        it.until_none("alerts stay", prometheus.alerts, ALERT_S)
        it.until_none("findings stay", lambda: it.findings("ap"))
        it.until_well()

        samples, renewals = it.samples(began_s), sum(node.log().count("CertificateIssued") for node in tools.nodes)
        print(f"\n{len(samples)} operations, {renewals} renewals, alerts: {sorted(prometheus.ever_fired(), key=str)}")
        assert Counter(f"{each.region} {each.kind}: {each.error}" for each in samples if each.error) == {}
        assert prometheus.ever_fired() - {("MpregNodeDown", "eu-global"), ("MpregNodeDown", "us-regional")} == expected
