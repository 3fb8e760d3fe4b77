"""The help and the manual say *instance* and *leaf*. The earlier word for both still works where it is typed."""

import re
from pathlib import Path

import pytest
from cryptography import x509

from mpreg_cli.plugin import COMMANDS
from mpreg_node import load_config
from mpreg_node.config.model import NodeSection
from mpreg_testkit import installed_parts
from mpreg_testkit.sim.fleet import Fleet

DOCS = Path(__file__).resolve().parents[4] / "docs"
HELP = [DOCS / "reference" / f"{name}.md" for name in ("cli", "configuration")]
"""Other tests hold these pages equal to the help and to the descriptions of the settings."""

ALLOWED = re.compile(
    r"```.*?```|`[^`]*`|\]\([^)]*\)|### mpreg clusters|federation\s+of\s+clusters"
    r"|(?:etcd|NATS|Kubernetes|Consul|Envoy|Ray|Redis)(?:'s)?\s+cluster",
    re.DOTALL,
)


def old_words(text):
    return re.findall(r"(?im)^.*\bclusters?\b.*", ALLOWED.sub("", text))


@pytest.mark.parametrize("page", [*HELP, *sorted(DOCS.glob("*.md"))], ids=lambda page: page.name)
def test_a_page_says_instance_and_leaf(page):
    assert old_words(page.read_text(encoding="utf-8")) == []


def test_the_list_of_commands_says_instance_and_leaf():
    assert old_words("\n".join(command.summary for command in COMMANDS)) == []


@pytest.mark.parametrize("word", ["leaf", "Leaf", "cluster"])
def test_a_leaf_has_one_stored_tier_however_it_is_configured(word, tmp_path):
    (tmp_path / "node.yaml").write_text(f"node: {{hub_tier: {word}}}")
    configs = [
        load_config(tmp_path / "node.yaml", env={}),
        load_config(env={"MPREG_HUB_TIER": word}),
        load_config(sets=[f"node.hub_tier={word}"], env={}),
        load_config(overrides={"node.hub_tier": word}, env={}),
    ]
    assert {config.node.hub_tier for config in configs} == {"cluster"}


def test_a_leaf_that_is_made_in_python_has_the_stored_tier():
    assert NodeSection(hub_tier="leaf").hub_tier == "cluster"


def test_a_simulation_can_add_a_leaf():
    fleet = Fleet(installed_parts())
    assert fleet.add("late", "leaf", "us-east", None).settings.tier == "cluster"


@pytest.mark.parametrize("word", ["leaf", "cluster"])
def test_the_certificate_of_a_leaf_has_the_tier_that_all_releases_know(word, cli, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert cli("tls", "ca", "create", "--federation", "planet").exit_code == 0
    assert cli("tls", "cert", "create", "--node", "a", "--hub-tier", word).exit_code == 0
    extensions = x509.load_pem_x509_certificate(Path("a.pem").read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == ["spiffe://planet/node/a/cluster"]


@pytest.mark.parametrize(("name", "heading"), [("instances", "INSTANCE"), ("clusters", "CLUSTER")])
def test_both_commands_manage_the_same_instances(name, heading, ask):
    assert ask("instances", "register", "twice-named", "--service", "words").exit_code == 0
    assert ask(name, "list", "--output", "table").stdout.split()[0] == heading
    assert ask(name, "deregister", "twice-named").exit_code == 0
