"""Every deprecated import path works, and warns with the new one."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from mpreg_core.deprecation import aliases
from mpreg_node.features.spec import BUILT_IN, FeatureSpec
from mpreg_node.plugins.discovery import load_plugins

ROOT = Path(__file__).resolve().parents[2]
NAMES = [(old, new) for old, new in aliases().items() if ":" in old]
MODULES = {old: new for old, new in aliases().items() if ":" not in old and old != "mpreg_client.keys"}


def python(program, *flags):
    return subprocess.run((sys.executable, *flags, "-c", program), capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_each_old_name_is_the_new_object_and_warns():
    assert len(NAMES) > 100
    for old, new in NAMES:
        (old_module, old_name), (new_module, new_name) = old.split(":"), new.split(":")
        assert new not in aliases(), "an alias leads straight to the new name"
        module = import_module(old_module)
        with pytest.warns(DeprecationWarning, match=f"{old_name} is deprecated; use {new_module}.{new_name}$"):
            assert getattr(module, old_name) is getattr(import_module(new_module), new_name)


@pytest.mark.slow
def test_each_old_module_has_the_names_of_the_new_one_and_warns():
    program = f"""
import warnings
from importlib import import_module
for old, new in sorted({MODULES}.items()):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        module = import_module(old)
    assert f"{{old}} is deprecated; use {{new}}" in [str(each.message) for each in caught], old
    warnings.simplefilter("ignore")
    for name in getattr(import_module(new), "__all__", ()):
        assert getattr(module, name) is not None
"""
    done = python(program)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "warning"),
    [
        ("from mpreg_core import Node", "mpreg_core.Node is deprecated; use mpreg_node.Node"),
        ("from mpreg_core import *; Node", "mpreg_core.Node is deprecated; use mpreg_node.Node"),
        ("from mpreg_core import client; client.Client", "mpreg_core.client is deprecated; use mpreg_client"),
        ("from mpreg_core.inside import Feature", "mpreg_core.inside.Feature is deprecated; use mpreg_node.Feature"),
        ("from mpreg_toolbox import Timers", "mpreg_toolbox is deprecated; use mpreg_core.toolbox"),
        ("import mpreg_client.errors as e; e.MpregError", "mpreg_client.errors is deprecated; use mpreg_core.errors"),
    ],
)
def test_the_warning_points_at_the_line_of_the_program(program, warning):
    done = python(f"\n{program}")
    assert done.returncode == 0, done.stderr
    assert f"<string>:2: DeprecationWarning: {warning}\n" in done.stderr


def test_a_folder_with_the_name_of_an_old_module_has_its_names():
    assert import_module("mpreg_client.keys").StateEntry is import_module("mpreg_core.api.state").StateEntry


def test_a_name_that_never_was_is_an_ordinary_error():
    with pytest.raises(ImportError, match="cannot import name 'Nod'"):
        from mpreg_core import Nod  # noqa: F401
    with pytest.raises(ModuleNotFoundError):
        import_module("mpreg_core.nothing")


@pytest.mark.slow
def test_current_names_do_not_load_the_tables():
    program = "from mpreg_node import Node\nfrom mpreg_core import deprecation\nprint(deprecation.aliases.cache_info())"
    assert "misses=0" in python(program).stdout


def test_each_package_that_is_gone_has_a_module_that_forwards():
    gone = {old for old in MODULES if "." not in old}
    assert gone == {path.stem for path in ROOT.glob("plugins/*/legacy/*.py")}


@pytest.mark.slow
def test_a_folder_that_a_pull_left_with_only_bytecode_hides_no_alias(tmp_path):
    (tmp_path / "inside/__pycache__").mkdir(parents=True)
    done = python(
        f"import mpreg_core; mpreg_core.__path__.append({str(tmp_path)!r}); from mpreg_core.inside import Topic"
    )
    assert done.returncode == 0, done.stderr


def test_without_the_node_its_old_name_says_what_to_install(monkeypatch):
    monkeypatch.setattr("mpreg_core.deprecation.aliases", dict)
    with pytest.raises(ImportError, match="install the distribution mpreg-node"):
        from mpreg_core import Node  # noqa: F401


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("name", BUILT_IN)
def test_an_editable_install_keeps_its_plugins_after_a_pull(name):
    plugins = load_plugins(entry_points=[], extra=[(name, import_module(f"mpreg_node.features.{name}.plugin"))])
    assert [spec.name for spec in plugins.of(FeatureSpec)] == [name]
