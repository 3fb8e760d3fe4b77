"""The files in `contrib/deploy` are what their own programs accept, and start nodes that find each other.

A test is skipped if the program is not installed. On Debian: `apt install haproxy logrotate ansible-lint systemd`.
Terraform is only asked for what it does without the provider of a cloud.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from mpreg_node import load_config

pytestmark = pytest.mark.integration

DEPLOY = Path(__file__).resolve().parents[2] / "contrib" / "deploy"
SECRETS = {"GOSSIP_KEY": "a" * 43 + "=", "JWT_SECRET_KEY": "s" * 32}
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


def run(*command, **env):
    """What a program prints. Skips the test if the program is not installed."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    own = os.environ | SECRETS | env
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=DEPLOY, env=own)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow_except_first
@pytest.mark.parametrize("name", LINTED)
def test_a_program_accepts_its_files(name):
    run(*LINTED[name])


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


def test_the_containers_are_three_tiers():
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    nodes = {name: (DEPLOY / "container" / "hub.yaml", service["environment"]) for name, service in services.items()}
    assert parents(nodes) == {
        "global-hub": None, "regional-hub": "global-hub", "local-hub-1": "regional-hub", "local-hub-2": "regional-hub",
    }  # fmt: skip
    assert {name: service["hostname"] for name, service in services.items()} == {name: name for name in services}


def test_the_pods_are_three_tiers_and_kubernetes_knows_their_fields():
    objects = list(yaml.safe_load_all(run("kubectl", "kustomize", "kubernetes")))
    nodes = {}
    for each in objects:
        if each["kind"] == "StatefulSet":
            (container,) = each["spec"]["template"]["spec"]["containers"]
            env = {variable["name"]: variable.get("value", "") for variable in container["env"]}
            for number in range(each["spec"]["replicas"]):
                name = f"{each['metadata']['name']}-{number}"
                own = {"MPREG_NODE_ID": name, "MPREG_NETWORK__ADVERTISE_HOST": "10.0.0.1"}
                nodes[name] = DEPLOY / "kubernetes" / "hub.yaml", env | own
    assert parents(nodes) == {
        "global-hub-0": None, "regional-hub-0": "global-hub-0",
        "local-hub-0": "regional-hub-0", "local-hub-1": "regional-hub-0",
    }  # fmt: skip
    validator = pytest.importorskip("kubernetes_validate")
    for each in objects:
        validator.validate(each, validator.latest_version(), strict=True)


@pytest.mark.slow_except_first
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
def test_ansible_writes_a_configuration_that_a_node_takes(tmp_path):
    """The templates of the role, with its defaults and the variables of the inventory."""
    role = tmp_path / "roles" / "mpreg"
    shutil.copytree(DEPLOY / "ansible" / "roles" / "mpreg", role)
    tasks = [
        {"ansible.builtin.template": {"src": f"{name}.j2", "dest": str(tmp_path / name), "mode": "0600"}}
        for name in ("production.yaml", "node.env")
    ]
    (role / "tasks" / "main.yml").write_text(json.dumps(tasks))
    play = {"hosts": "regional-hub-us-east", "connection": "local", "gather_facts": False, "roles": ["mpreg"]}
    (tmp_path / "play.yml").write_text(json.dumps([play]))
    inventory = str(DEPLOY / "ansible" / "inventory.yml")
    run("ansible-playbook", "--inventory", inventory, str(tmp_path / "play.yml"), ANSIBLE_HOME=str(tmp_path))
    lines = [line for line in (tmp_path / "node.env").read_text().splitlines() if "=" in line]
    config = load_config(tmp_path / "production.yaml", env=SECRETS | dict(line.split("=", 1) for line in lines))
    assert (config.node.hub_tier, config.node.parent_hub) == ("regional", "global-hub-001")
    assert config.peer("global-hub-001").host == "10.0.0.1"


def test_terraform_has_cloud_init_start_a_node_with_a_configuration_that_it_takes(tmp_path):
    """The module of one machine, which needs no provider."""
    for folder in ("systemd", "terraform"):
        shutil.copytree(DEPLOY / folder, tmp_path / folder, ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*"))
    made = {
        "id": "local-hub-1", "tier": "local", "region": "eu", "address": "10.0.1.12",
        "parent": {"regional-hub": "10.0.1.11"}, "secrets": SECRETS,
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
