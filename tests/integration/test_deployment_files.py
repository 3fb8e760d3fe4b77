"""The files in `contrib/deploy` are what their own programs accept, and start nodes that find each other.

A test is skipped if the program is not installed. On Debian: `apt install haproxy logrotate ansible-lint systemd`.
`test_no_leaks.py` runs the nodes of each deployment.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import shipped
import yaml
from manifests import DEPLOY, kustomized, pods
from shipped import SECRETS, run

from mpreg_node import load_config

pytestmark = pytest.mark.integration

UNIT = DEPLOY / "systemd" / "mpreg@.service"

LINTED = {
    "haproxy": ("haproxy", "-c", "-f", "haproxy/haproxy.cfg"),
    "logrotate": ("logrotate", "--debug", "--state", "/dev/null", "logrotate/mpreg"),
    "compose": ("docker-compose", "--file", "container/compose.yaml", "config", "--quiet"),
    "container": ("hadolint", "container/Containerfile"),
    "ansible": ("ansible-lint", "--offline", "--strict", "ansible/site.yml", "ansible/roles/mpreg"),
    "kubernetes": ("kubectl", "kustomize", "kubernetes"),
    "terraform": ("terraform", "fmt", "-check", "-recursive", "terraform"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", LINTED)
def test_a_program_accepts_its_files(name):
    run(*LINTED[name])


def test_the_unit_lets_a_node_write_where_the_manual_says():
    unit = dict(line.split("=", 1) for line in UNIT.read_text().splitlines() if re.match(r"\w+=", line))
    writable = [f"/var/lib/{unit['StateDirectory']}", f"/var/log/{unit['LogsDirectory']}"]
    writable += [it.lstrip("-") for it in unit["ReadWritePaths"].split()]
    pages = {it.name: it.read_text() for it in DEPLOY.parents[1].glob("docs/*.md")}
    written = re.findall(r"(?:data_dir|directory|audit_file): (/[\w/.-]+)", "".join(pages.values()))
    written += re.findall(r"cert_file: (\S+)", pages["PRODUCTION_DEPLOYMENT.md"])
    paths = {Path(unit["WorkingDirectory"], it) for it in written}
    assert (len(paths) >= 4, [it for it in paths if not any(map(it.is_relative_to, writable))]) == (True, [])


@pytest.mark.slow
def test_systemd_accepts_the_unit_and_finds_it_well_protected(tmp_path):
    unit = tmp_path / "mpreg@hub.service"
    unit.write_text(UNIT.read_text().replace("/opt/mpreg/bin/mpreg", sys.executable))
    run("systemd-analyze", "verify", str(unit))
    run("systemd-analyze", "security", "--offline=yes", "--threshold=20", str(unit))  # 2.0 of 10


def test_the_unit_waits_longer_than_a_node_needs_to_stop():
    wait_s = int(re.search(r"^TimeoutStopSec=(\d+)$", UNIT.read_text(), re.MULTILINE)[1])
    assert wait_s > load_config(env={}).node.drain_timeout


def parents(nodes):
    """Node -> its hub, by what the environments of the nodes say. Each of them is a whole configuration."""
    found = {}
    for name, (file, env) in nodes.items():
        node = load_config(file, env=env | SECRETS).node
        assert node.id == name
        found[name] = node.parent_hub
    return found


@pytest.mark.slow
def test_the_containers_are_three_tiers():
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    del services["certificates"]
    nodes = {name: (DEPLOY / "container" / "hub.yaml", service["environment"]) for name, service in services.items()}
    assert parents(nodes) == {
        "global-hub": None, "regional-hub": "global-hub", "local-hub-1": "regional-hub", "local-hub-2": "regional-hub",
    }  # fmt: skip
    assert {name: service["hostname"] for name, service in services.items()} == {name: name for name in services}


@pytest.mark.slow
def test_the_pods_are_three_tiers():
    objects = kustomized()
    assert parents({pod.name: (DEPLOY / "kubernetes" / "hub.yaml", pod.env("10.0.0.1")) for pod in pods(objects)}) == {
        "global-hub-0": None, "global-hub-1": None, "global-hub-2": None, "regional-hub-0": "global-hub-0",
        "local-hub-0": "regional-hub-0", "local-hub-1": "regional-hub-0",
    }  # fmt: skip
    assert {pod.spec["enableServiceLinks"] for pod in pods(objects)} == {False}


def test_kubernetes_knows_the_fields_of_the_manifests():
    validator = pytest.importorskip("kubernetes_validate")
    for each in kustomized():
        validator.validate(each, validator.latest_version(), strict=True)


@pytest.mark.slow
@pytest.mark.parametrize(("text", "code"), [("node: {region: eu}", 0), ("node: {regoin: eu}", 1)])
def test_ansible_refuses_a_wrong_configuration_before_it_writes_the_file(tmp_path, text, code):
    tasks = yaml.safe_load((DEPLOY / "ansible/roles/mpreg/tasks/main.yml").read_text())
    writes = next(task for task in tasks if task["name"] == "Write the configuration")
    command = writes["ansible.builtin.template"]["validate"]
    for name, content in (("new.yaml", text), ("secrets", "GOSSIP_KEY=a"), ("hub.env", "MPREG_HUB_TIER=local")):
        (tmp_path / name).write_text(content + "\n")
    for there, here in (
        ("{{ mpreg_node_id }}", "hub"),
        ("/etc/mpreg", str(tmp_path)),
        ("/opt/mpreg/bin/mpreg", f"{sys.executable} -m mpreg_cli"),
        ("%s", str(tmp_path / "new.yaml")),
    ):
        command = command.replace(there, here)
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_ansible_merges_settings_and_restarts_a_node_only_for_a_change_that_needs_it(tmp_path, tools):
    """The role's tasks that need no root, with the variables of the inventory. A file stands for the restart."""
    host, ports, tasks = "regional-hub-us-east", tools.free_ports(), shipped.ansible_role(tmp_path)
    parent, secret = tools.peer_of(tools.free_ports()), "x7Kq9$a3f A8(bZ1;cD5e'G2hJ6kL0mN4pR"  # a shell reads its file
    settings = {
        "security": {"authentication": {"token_expiry": 600}},
        "monitoring": {"metrics_port": ports.pop("metrics_port")},
        "network": {"listen_host": "127.0.0.1", **ports},
    }

    def restarts(chosen, **more):
        (tmp_path / "restarted").unlink(missing_ok=True)
        variables = {"mpreg_settings": settings | more}
        variables["mpreg_jwt_secret_key"] = secret
        variables["mpreg_peers"] = {"global-hub-001": parent}
        shipped.play(tmp_path, chosen, "ansible/inventory.yml", "--limit", host, **variables)
        return (tmp_path / "restarted").exists()

    restarts(tasks[:-1])
    played = shipped.played(tmp_path, host)
    played.env["JWT_SECRET_KEY"] = secret
    config = load_config(played.file, env=played.env)
    assert (config.node.hub_tier, config.node.parent_hub) == ("regional", "global-hub-001")
    assert (config.security.authentication.method, config.security.authentication.token_expiry) == ("jwt", 600)

    del played.env["MPREG_PARENT_HUB"]  # a new node takes no token until it has met that hub
    node = shipped.start(tools, played, ports=ports)
    tools.until(node.answers, 30, "the node serves")
    update = tasks[-2:]
    assert not restarts(update, gossip={"fanout": 5})
    assert "gossip.fanout" in node.log()
    assert restarts(update, consensus={"threshold": 0.9})


@pytest.mark.slow
def test_terraform_has_cloud_init_start_a_node_with_a_configuration_that_it_takes(tmp_path):
    """The module of one machine, which needs no provider."""
    for folder in ("systemd", "terraform"):
        shutil.copytree(DEPLOY / folder, tmp_path / folder, ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*"))
    made = {
        "id": "local-hub-1", "tier": "local", "region": "eu", "address": "10.0.1.12",
        "parent": {"regional-hub": "10.0.1.11"}, "secrets": SECRETS, "tls": dict.fromkeys(("ca", "cert", "key"), "PEM"),
    }  # fmt: skip
    (tmp_path / "terraform" / "node" / "terraform.tfvars.json").write_text(json.dumps(made))
    terraform = ("terraform", f"-chdir={tmp_path}/terraform/node")
    run(*terraform, "apply", "-auto-approve", CHECKPOINT_DISABLE="1")
    machine = yaml.safe_load(run(*terraform, "output", "-raw", "user_data"))
    files = {file["path"]: file["content"] for file in machine["write_files"]}
    assert files[f"/etc/systemd/system/{UNIT.name}"] == UNIT.read_text()
    (tmp_path / "production.yaml").write_text(files["/etc/mpreg/production.yaml"])
    lines = [*files["/etc/mpreg/secrets"].splitlines(), *files["/etc/mpreg/local-hub-1.env"].splitlines()]
    config = load_config(tmp_path / "production.yaml", env=dict(line.split("=", 1) for line in lines))
    assert (config.node.hub_tier, config.node.parent_hub, config.network.listen_host) == (
        "local", "regional-hub", "10.0.1.12",
    )  # fmt: skip
    assert config.peer("regional-hub").host == "10.0.1.11"
    assert {file["path"] for file in machine["write_files"] if file["permissions"] == "0600"} == {
        "/etc/mpreg/secrets", config.security.key_file,
    }  # fmt: skip
