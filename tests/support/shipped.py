"""The nodes that `mpreg init` and the files of `contrib/deploy` set up, with their machines' files in a folder.

Each function runs what the deployment runs before a node starts. It takes the address of each of `MACHINES`.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml
from manifests import DEPLOY, kustomized, pods

SECRETS = {"GOSSIP_KEY": "a" * 43 + "=", "JWT_SECRET_KEY": "s" * 32}
MACHINES = ("first", "second", "third")


class Shipped(NamedTuple):
    """A node: its configuration, its variables, its CA's certificate, and the names of its machine."""

    id: str
    file: Path
    env: dict[str, str]
    ca_file: Path
    names: tuple[str, ...] = ()


def run(*command, cwd=DEPLOY, **env):
    """Return what a program prints. Skips the test if the program is not installed."""
    own = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"} | SECRETS | env
    if shutil.which(command[0], path=own["PATH"]) is None:
        pytest.skip(f"{command[0]} is not installed")
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=cwd, env=own)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def moved(text, folders):
    """Return a text with other folders in place of some absolute ones."""
    return re.sub(rf"(?<![\w/])({'|'.join(folders)})\b", lambda found: str(folders[found[0]]), text)


def _written(file, text, folders):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(moved(text, folders))
    return file


def _variables(*texts):
    return dict(line.split("=", 1) for text in texts for line in text.splitlines() if "=" in line)


def init(folder, addresses):
    regions = dict(zip(("us", "eu", "ap"), ([it] for it in addresses), strict=True))
    (folder / "hosts.yaml").write_text(json.dumps({"regions": regions}))
    run("mpreg", "init", "hosts.yaml", "--out", ".", cwd=folder)
    return [Shipped(f"{it}-global", folder / f"{it}-global/node.yaml", {}, folder / "ca/ca.pem") for it in regions]


def guide(folder, addresses):
    """The guide's `security.yaml` has TLS and no gossip key."""
    run("mpreg", "tls", "ca", "create", cwd=folder)
    nodes = []
    for name, tier, parent in zip(MACHINES, ("global", "regional", "regional"), (None, "first", "first"), strict=True):
        run("mpreg", "tls", "cert", "create", "--node", name, "--host", addresses[len(nodes)], cwd=folder)
        files = {"cert_file": f"{name}.pem", "key_file": f"{name}.key", "ca_file": "ca.pem"}
        security = {key: str(folder / file) for key, file in files.items()} | {"tls_enabled": True}
        security["authentication"] = {"secret_key": SECRETS["JWT_SECRET_KEY"]}
        node = {"id": name, "hub_tier": tier, "region": name, "parent_hub": parent, "data_dir": str(folder / name)}
        (file := folder / f"{name}.json").write_text(json.dumps({"node": node, "security": security}))
        nodes.append(Shipped(name, file, {}, folder / "ca.pem", (name,)))
    return nodes


def containers(folder):
    """Return all hubs of Compose."""
    services = yaml.safe_load((DEPLOY / "container" / "compose.yaml").read_text())["services"]
    signer = services.pop("certificates")
    folders = {"/ca": folder / "ca", "/hubs": folder / "hubs"}
    for volume in signer["volumes"]:
        Path(moved(volume.partition(":")[2], folders)).mkdir(parents=True)
    script = moved(signer["command"][0], folders).replace("$$", "$").replace("chown -R 900", "true")
    for _ in ("up", "up again"):
        run(*signer["entrypoint"], script)
    nodes = []
    for name, service in services.items():
        assert f"{name}:/hubs/{name}" in signer["volumes"]
        text, volume = (DEPLOY / "container" / "hub.yaml").read_text(), folder / "hubs" / name
        file = _written(folder / f"{name}.conf", text, {"/var/lib/mpreg": volume})
        nodes.append(
            Shipped(name, file, service["environment"] | SECRETS, folder / "ca/ca.pem", (service["hostname"],))
        )
    return nodes


def compose(folder, addresses):
    return containers(folder)[: len(addresses)]


def scheduled(folder, pod, address):
    """Return the node of a pod, after its init container has run."""
    if not (folder / "ca").exists():
        run("mpreg", "tls", "ca", "create", "--federation", "planet", "--dir", "ca", cwd=folder)
    own = {path: folder / pod.name / Path(path).name for path in ("/scratch", "/run/tls", "/var/lib/mpreg")}
    for it in own.values():
        it.mkdir(parents=True, exist_ok=True)
    (signer,) = pod.spec["initContainers"]
    run(*signer["command"], moved(signer["args"][0], own | {"/ca": folder / "ca"}), **pod.env(address, signer))
    file = _written(folder / f"{pod.name}.conf", (DEPLOY / "kubernetes" / "hub.yaml").read_text(), own)
    return Shipped(pod.name, file, pod.env(address) | SECRETS, folder / "ca/ca.pem", tuple(pod.names))


def pods_with(folder, global_hubs):
    shutil.copytree(DEPLOY / "kubernetes", folder / "kubernetes")
    overlay = folder / "kubernetes" / "global" / "kustomization.yaml"
    overlay.write_text(overlay.read_text().replace("count: 3", f"count: {global_hubs}"))
    return pods(kustomized(folder / "kubernetes"))


def kubernetes(folder, addresses):
    named = {pod.name: pod for pod in pods_with(folder, 1)}
    chosen = (named[f"{tier}-hub-0"] for tier in ("global", "regional", "local"))
    return [scheduled(folder, pod, address) for pod, address in zip(chosen, addresses, strict=True)]


def ansible_role(folder):
    """Copy the role, with a folder for each host's files, and only the tasks that need no root. Return those."""
    role = shutil.copytree(DEPLOY / "ansible" / "roles" / "mpreg", folder / "roles" / "mpreg")
    own = f"{folder}/{{{{ inventory_hostname }}}}"
    folders = {"/etc/mpreg": own, "/var/lib/mpreg": f"{own}/data", "/opt/mpreg/bin": Path(sys.executable).parent}
    for file in role.glob("*/*"):
        text = re.sub(r" *(owner|group): .*\n", "", moved(file.read_text(), folders))
        file.write_text(text.replace("{{ inventory_hostname }}/tls/'", "' ~ inventory_hostname ~ '/tls/'"))
    play = {"hosts": "mpreg", "connection": "local", "gather_facts": False, "roles": ["mpreg"]}
    (folder / "play.yml").write_text(json.dumps([play]))
    restart = {"name": "Restart the node", "ansible.builtin.command": f"touch {folder}/restarted"}
    (role / "handlers" / "main.yml").write_text(json.dumps([restart]))
    tasks = yaml.safe_load((role / "tasks" / "main.yml").read_text())
    return [
        it
        for it in tasks
        if {"ansible.builtin.template", "ansible.builtin.import_tasks"} & it.keys() or "Reload" in it["name"]
    ]


def play(folder, tasks, inventory, *words, **variables):
    (folder / "roles/mpreg/tasks/main.yml").write_text(json.dumps(tasks))
    variables = json.dumps(variables | {"ansible_python_interpreter": sys.executable})
    words = "--inventory", inventory, "--extra-vars", variables, *words, folder / "play.yml"
    run("ansible-playbook", *words, ANSIBLE_HOME=str(folder), ANSIBLE_PIPELINING="1")


def played(folder, host):
    """Return the node that the role has set up at a host."""
    env = _variables((folder / host / f"{host}.env").read_text()) | SECRETS | {"MPREG_NODE_ID": host}
    return Shipped(host, folder / host / "production.yaml", env, folder / "ca/ca.pem", (host,))


def ansible(folder, addresses):
    text = (DEPLOY / "ansible" / "inventory.yml").read_text()
    hosts = yaml.safe_load(text)["mpreg"]["hosts"]
    for host, address in zip(hosts.values(), addresses, strict=True):
        text = text.replace(host["ansible_host"], address)
    (folder / "inventory.yml").write_text(text)
    play(folder, ansible_role(folder)[:-1], folder / "inventory.yml")
    return [played(folder, host) for host in hosts]


TERRAFORM = """
locals {
  ids  = ["top", "one", "two"]
  hubs = { for at, id in local.ids : id => { tier = at == 0 ? "regional" : "local", address = var.addresses[at] } }
}
variable "addresses" {}
variable "secrets" {}
module "certificates" {
  source = "./certificates"
  nodes  = local.hubs
}
module "node" {
  source   = "./node"
  for_each = local.hubs
  id       = each.key
  tier     = each.value.tier
  region   = "eu"
  address  = each.value.address
  parent   = each.key == "top" ? {} : { top = local.hubs.top.address }
  secrets  = var.secrets
  tls      = module.certificates.nodes[each.key]
}
output "machines" {
  value     = { for id, node in module.node : id => node.user_data }
  sensitive = true
}
"""
"""In place of `main.tf`, which needs the provider of a cloud."""


def terraform(folder, addresses):
    prefixes = (Path(it).parent for it in os.get_exec_path())
    mirror = next(
        (it / "plugins" for it in prefixes if (it / "plugins/registry.terraform.io/hashicorp/tls").exists()), None
    )
    if mirror is None:
        pytest.skip("Terraform's provider tls is not installed (conda-forge: terraform-provider-tls)")
    for name in ("systemd", "terraform"):
        shutil.copytree(DEPLOY / name, folder / name, ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*"))
    (folder / "terraform/main.tf").write_text(TERRAFORM)
    (folder / "terraform/terraform.tfvars.json").write_text(json.dumps({"addresses": addresses, "secrets": SECRETS}))
    for words in (("init", f"-plugin-dir={mirror}"), ("apply", "-auto-approve"), ("output", "-json", "machines")):
        printed = run("terraform", *words, cwd=folder / "terraform", CHECKPOINT_DISABLE="1")
    nodes = []
    for name in ("top", "one", "two"):
        folders = {path: folder / name / path[1:] for path in ("/etc", "/var/lib")}
        for it in yaml.safe_load(json.loads(printed)[name])["write_files"]:
            _written(Path(moved(it["path"], folders)), it["content"], folders)
        etc = folder / name / "etc/mpreg"
        env = _variables((etc / "secrets").read_text(), (etc / f"{name}.env").read_text()) | {"MPREG_NODE_ID": name}
        nodes.append(Shipped(name, etc / "production.yaml", env, etc / "tls/ca.pem"))
    return nodes


def start(tools, node, *flags, **how):
    """Start a node's process with its own file, which stays where it is."""
    flags = "--config", str(node.file), *flags
    return tools.node(node.file.parent, {"node": {"id": node.id}}, flags=flags, env=node.env, **how).start()


def token_for(node, role):
    return run("mpreg", "token", "issue", "--role", role, "--config", node.file, **node.env).strip()
