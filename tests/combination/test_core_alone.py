"""Core without any plugin: it imports, and says what is missing.

Where everything is installed, `MPREG_PLUGINS=none` stands for an environment without plugins.
"""

import json
import subprocess
import sys
from functools import partial

import pytest

pytestmark = pytest.mark.without_plugins

DEFAULTS = {
    "transport": "tcp", "gossip": "hybrid", "failure_detector": "swim", "consensus": "quorum", "routing": "hub",
}  # fmt: skip


@pytest.fixture
def bare(mpreg):
    """`mpreg` without plugins."""
    return partial(mpreg, MPREG_PLUGINS="none")


@pytest.mark.parametrize(
    ("package", "below"),
    [
        ("mpreg_core", []),
        ("mpreg_client", ["mpreg_core"]),
        ("mpreg_node", ["mpreg_balancer_nearest", "mpreg_client", "mpreg_core"]),
    ],
)
def test_every_module_imports_without_a_plugin(package, below):
    program = f"""
import pkgutil, sys, {package} as package
for module in pkgutil.walk_packages(package.__path__, "{package}."):
    __import__(module.name)
for name in dir(package):
    getattr(package, name)
print(sorted({{name.partition(".")[0] for name in sys.modules if name.startswith("mpreg_")}} - {{"{package}"}}))
"""
    done = subprocess.run((sys.executable, "-c", program), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.strip()) == (0, str(below)), done.stderr


def test_help_is_there(bare):
    code, out, err = bare("--help")
    assert (code, err) == (0, "")
    assert "validate" in out


def test_a_command_of_another_distribution_names_it(bare):
    code, out, err = bare("members")
    assert (code > 0, out) == (True, "")
    assert "mpreg-cli" in err


def test_the_list_of_plugins_is_empty(bare):
    code, out, err = bare("plugins", "list", "--output", "json")
    assert code == 0, err
    assert [plugin for plugin in json.loads(out) if plugin["status"] != "skipped"] == []
    code, out, err = bare("plugins", "list", "--output", "table")
    assert code == 0, err
    assert "loaded" not in out.replace("not loaded", "")


def test_validate_says_which_strategies_are_missing(bare, guide):
    code, out, err = bare("validate", guide)
    assert (code, out) == (1, f"{guide}: 5 problems\n")
    for family, name in DEFAULTS.items():
        assert f"unknown {family} strategy {name!r}" in err


def test_run_refuses_and_says_what_to_install(bare, guide):
    code, out, err = bare("run", "--config", guide)
    assert (code, out) == (78, "")
    assert "unknown transport strategy 'tcp'" in err
    assert "come with the distribution mpreg" in err


def test_a_command_that_is_not_there_names_the_distribution_that_brings_it(bare):
    code, out, err = bare("simulate")
    assert code != 0
    assert out == ""
    assert "mpreg-testkit" in err
